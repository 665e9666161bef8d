//! The pod that a stream is with, and where its node's agent listens.

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_validation::fields::is_empty;
use keelson_objects::status::{GroupResource, StatusError};
use serde_json::Value;

/// The pod as it is now.
pub async fn pod(cluster: &Cluster, request: &Request) -> Result<Value, StatusError> {
    let Some(entry) = cluster
        .find("", "pods", &request.namespace, &request.name)
        .await?
    else {
        return Err(StatusError::not_found(
            &GroupResource::new("", "pods"),
            &request.name,
        ));
    };
    entry.value()
}

/// Lets admission see the connection, whose object its options are. What is not set is left out, as
/// upstream does.
pub async fn admit(
    cluster: &Cluster,
    request: &Request,
    mut options: Value,
) -> Result<(), StatusError> {
    options["apiVersion"] = "v1".into();
    options["kind"] = request.kind.shown_at(&request.subresource).2.into();
    if let Some(members) = options.as_object_mut() {
        members.retain(|_, value| !is_empty(value));
    }
    cluster.admit(request, &mut options).await.map(drop)
}
