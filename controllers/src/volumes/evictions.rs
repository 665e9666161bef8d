//! Ends the pods of a local volume that is about to be moved, rolled back or converted.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::Client;
use keelson_client::informer::Informer;
use serde_json::{Value, json};

use crate::objects::storage::{CLAIM, claim_key};
use crate::objects::{Pod, meta, pods};

/// Returns true if the volume's phase is Bound. Its `claimRef` alone will not do: a released volume
/// keeps the name of its claim, which another claim may have by now.
pub fn is_bound(volume: &PersistentVolume) -> bool {
    volume
        .status
        .as_ref()
        .is_some_and(|status| status.phase.as_deref() == Some("Bound"))
}

/// Returns the pods that use the volume, and have neither ended nor been deleted.
pub fn users(all: &Informer<Pod>, volume: &PersistentVolume) -> Vec<Arc<Pod>> {
    let claim = claim_key(volume).filter(|_| is_bound(volume));
    let mut users = claim
        .map(|claim| all.by_index(CLAIM, &claim))
        .unwrap_or_default();
    users.retain(|pod| pods::is_active(pod));
    users
}

/// Evicts a pod. If the pod stays, the error is the message for an event.
pub async fn evict(client: &Client, pod: &Pod) -> Result<(), String> {
    let (api, name) = (
        client.namespaced::<Pod>(meta::namespace(&pod.metadata)),
        meta::name(&pod.metadata),
    );
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name},
        "deleteOptions": {"preconditions": {"uid": pod.metadata.uid}}});
    match api
        .create_subresource::<_, Value>(name, "eviction", &eviction)
        .await
    {
        Err(error) if !error.is_not_found() && !error.is_conflict() => {
            Err(format!("pod {name}: {error}"))
        }
        _ => Ok(()),
    }
}
