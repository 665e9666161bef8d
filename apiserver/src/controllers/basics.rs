//! Objects without a namespace that every cluster has: the range of the Services' addresses, and
//! the classes of pods that the system needs.

use std::time::Duration;

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_kinds::priority_class;
use apiserver_registry::ClusterView;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

/// People may delete them.
const POLL_EVERY: Duration = Duration::from_secs(10);
const DEFAULT_SERVICE_CIDR: (&str, &str, &str) =
    ("networking.k8s.io", "servicecidrs", "kubernetes");

/// Makes what is missing until the future is dropped.
pub async fn keep(cluster: &Cluster) {
    loop {
        if let Err(error) = ensure(cluster).await {
            tracing::warn!(%error, "cannot create a default object yet");
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

async fn ensure(cluster: &Cluster) -> Result<(), StatusError> {
    let ranges: Vec<String> = cluster
        .service_cidrs()
        .iter()
        .map(ToString::to_string)
        .collect();
    let (group, resource, name) = DEFAULT_SERVICE_CIDR;
    create(
        cluster,
        group,
        resource,
        name,
        json!({ "spec": { "cidrs": ranges } }),
    )
    .await?;
    for (name, value, description) in priority_class::SYSTEM {
        let class = json!({ "value": value, "description": description });
        create(cluster, "scheduling.k8s.io", "priorityclasses", name, class).await?;
    }
    add_second_family(cluster, &ranges).await
}

/// A cluster that was single-stack has become dual-stack. Like upstream, nothing else of the
/// ServiceCIDR is ever changed.
async fn add_second_family(cluster: &Cluster, ranges: &[String]) -> Result<(), StatusError> {
    let (group, resource, name) = DEFAULT_SERVICE_CIDR;
    let ([primary, _], Some(kind)) = (ranges, cluster.registry().served_resource(group, resource))
    else {
        return Ok(());
    };
    let Some(known) = cluster.cache().get(&kind, "", name) else {
        return Ok(());
    };
    let is_single = |object: &Value| object["spec"]["cidrs"] == json!([primary]);
    if !is_single(&known.value()?) {
        return Ok(());
    }
    let add = |object: &mut Value| {
        if is_single(object) {
            object["spec"]["cidrs"] = json!(ranges);
            object["metadata"]["generation"] =
                json!(object["metadata"]["generation"].as_i64().unwrap_or(1) + 1);
        }
        Ok(())
    };
    cluster
        .modify(
            &Request::to_create(&kind, "", name, &Value::Null),
            &kind,
            "",
            name,
            add,
        )
        .await
        .map(drop)
}

async fn create(
    cluster: &Cluster,
    group: &str,
    resource: &str,
    name: &str,
    mut object: Value,
) -> Result<(), StatusError> {
    let Some(kind) = cluster.registry().served_resource(group, resource) else {
        return Ok(());
    };
    if cluster.cache().get(&kind, "", name).is_some() {
        return Ok(());
    }
    object["metadata"] = json!({ "name": name });
    match cluster
        .call(Request::to_create(&kind, "", name, &object))
        .await
    {
        Err(error) if !error.is_already_exists() => Err(error),
        _ => Ok(()),
    }
}
