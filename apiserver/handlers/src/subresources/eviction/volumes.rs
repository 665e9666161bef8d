//! Holds an eviction back until the pod's local volumes have been copied to another node, where an
//! annotation asks for that.

use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_validation::fields::Fields;
use keelson_objects::status::StatusError;
use keelson_objects::{meta, time};
use keelson_volumes::Volume;
use keelson_volumes::moves::{self, FOR_DRAIN, REQUEST};
use serde_json::Value;

const VOLUMES: &str = "persistentvolumes";
/// For this long after a move has failed, evictions report the failure and do not ask for another
/// move.
const RETRY_SECONDS: i64 = 60;

/// Requests the moves, and fails with 429 until they wait only for the pod. Nothing moves off a
/// node that is not cordoned, so a tenant cannot start a move.
pub async fn move_first(
    cluster: &Cluster,
    request: &Request,
    pod: &Value,
) -> Result<(), StatusError> {
    let find = |resource, namespace: &str, name: &str| {
        cluster.cached("", resource, namespace, name)?.value().ok()
    };
    let node_name = pod.sub("spec").text("nodeName");
    let is_wanted = |node: Value| {
        node.sub("spec").flag("unschedulable") == Some(true)
            && moves::is_wanted_on_drain(pod, &node)
    };
    for source in pod.sub("spec").items("volumes") {
        let name = source.sub("persistentVolumeClaim").text("claimName");
        let claim = find("persistentvolumeclaims", meta::namespace(pod), name).unwrap_or_default();
        let volume = find(VOLUMES, "", claim.sub("spec").text("volumeName")).unwrap_or_default();
        // A tenant can write any volume's name into a claim.
        let is_bound = volume.at(&["spec", "claimRef"]).text("uid") == meta::uid(&claim);
        if !is_bound
            || !moves::is_directory_on(&volume, node_name)
            || !find("nodes", "", node_name).is_some_and(is_wanted)
        {
            continue;
        }
        if let Some(why) = reason_to_wait(cluster, request, &volume).await? {
            let message =
                format!("Cannot evict pod before the volume of its claim {name} can follow: {why}");
            return Err(StatusError::too_many_requests(&message, 0).with_cause(
                "DisruptionBudget",
                &message,
                "",
            ));
        }
    }
    Ok(())
}

/// Requests the volume's move if that is due. Returns `None` once its pods may go.
async fn reason_to_wait(
    cluster: &Cluster,
    request: &Request,
    volume: &Value,
) -> Result<Option<String>, StatusError> {
    let state = Volume::of_value(volume).moves;
    if state.request.is_none() {
        let now = time::now().as_second();
        if let Some(failure) = state
            .failure
            .clone()
            .filter(|failure| (now - RETRY_SECONDS..=now).contains(&failure.at))
        {
            return Ok(Some(failure.message));
        }
        let kind = cluster
            .registry()
            .served_resource("", VOLUMES)
            .ok_or_else(StatusError::no_such_resource)?;
        let ask = |present: &mut Value| {
            if meta::resource_version(present) == meta::resource_version(volume) {
                meta::set_annotation(present, REQUEST, FOR_DRAIN);
            }
            Ok(())
        };
        cluster
            .modify(request, &kind, "", meta::name(volume), ask)
            .await?;
    }
    Ok((!state.awaits_eviction()).then(|| state.progress()))
}
