//! Writes that succeed only if the object has not changed since it was checked.

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_registry::Verb;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

/// `object` carries the resourceVersion that was checked.
pub(super) async fn update(
    cluster: &Cluster,
    mut about: Request,
    object: &Value,
) -> Result<(), StatusError> {
    about.body.bytes = object.to_string().into();
    cluster.call(about).await.map(drop)
}

pub(super) async fn delete(
    cluster: &Cluster,
    mut about: Request,
    object: &Value,
) -> Result<(), StatusError> {
    if meta::deletion_timestamp(object).is_some() {
        return Ok(());
    }
    about.verb = Verb::Delete;
    about.body.bytes =
        json!({ "preconditions": { "resourceVersion": meta::resource_version(object) } })
            .to_string()
            .into();
    cluster.call(about).await.map(drop)
}
