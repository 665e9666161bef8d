//! Objects without a namespace that every cluster has: the range of the Services' addresses, and the classes of pods
//! that the system needs.

use std::time::Duration;

use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::kinds::priority_class;
use crate::request::Request;

/// People may delete them.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// Makes what is missing until the future is dropped.
pub async fn keep(cluster: &Cluster) {
    loop {
        if let Err(error) = ensure(cluster).await {
            tracing::warn!(%error, "cannot create a default object yet");
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn ensure(cluster: &Cluster) -> Result<(), StatusError> {
    let range = json!({ "spec": { "cidrs": [cluster.settings().service_cidr.to_string()] } });
    create(cluster, "networking.k8s.io", "servicecidrs", "kubernetes", range).await?;
    for (name, value, description) in priority_class::SYSTEM {
        let class = json!({ "value": value, "description": description });
        create(cluster, "scheduling.k8s.io", "priorityclasses", name, class).await?;
    }
    Ok(())
}

async fn create(
    cluster: &Cluster,
    group: &str,
    resource: &str,
    name: &str,
    mut object: Value,
) -> Result<(), StatusError> {
    let Some(kind) = cluster.registry().served_resource(group, resource) else { return Ok(()) };
    if cluster.cache().get(&kind, "", name).is_some() {
        return Ok(());
    }
    object["metadata"] = json!({ "name": name });
    match cluster.call(Request::to_create(&kind, "", name, &object)).await {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    }
}
