//! A claim stays as long as a pod on a node uses it, and its condition `Unused` tells since when
//! none does.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Client, ListOptions, ObjectKey, Patch};
use keelson_volumes::storage::CLAIM_PROTECTION;
use serde_json::json;

use super::{Step, patch, plan};
use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::storage::{CLAIM, claims_of_pod};
use crate::objects::{Pod, meta, pods};

const WORKERS: usize = 5;

pub const ENTRY: Entry = Entry {
    name: "persistentvolumeclaim-protection-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = context.queue();
    let (claims, pods): (Informer<PersistentVolumeClaim>, Informer<Pod>) =
        (context.informer(), context.informer());
    tokio::join!(claims.synced(), pods.synced());
    let controller = Arc::new(Claims {
        client: context.client.clone(),
        claims: claims.clone(),
        pods: pods.clone(),
    });
    context.start_workers(ENTRY.name, WORKERS, &queue, controller);
    context.spawn_vital(ENTRY.name, follow::objects(claims.clone(), queue.clone()));
    context.spawn_vital(ENTRY.name, follow_pods(pods, claims, queue));
}

/// Queues the claims of each pod that comes, ends or goes.
async fn follow_pods(
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    queue: WorkQueue<ObjectKey>,
) {
    let mut changes = pods.subscribe_to(|pod| !claims_of_pod(pod).is_empty());
    while let Some(event) = changes.next().await {
        let changed = match event {
            Event::Deleted(pod)
            | Event::Applied {
                old: None,
                new: pod,
            } => vec![pod],
            Event::Applied {
                old: Some(old),
                new,
            } if old.metadata.uid != new.metadata.uid => vec![old, new],
            Event::Applied { new, .. } if is_shut_down(&new) || pods::is_finished(&new) => {
                vec![new]
            }
            Event::Applied { .. } => continue,
            Event::Resync => {
                follow::all(&claims, &queue);
                continue;
            }
        };
        for claim in changed.iter().flat_map(|pod| claims_of_pod(pod)) {
            if let Some((namespace, name)) = claim.split_once('/') {
                queue.add(ObjectKey::new(namespace, name));
            }
        }
    }
}

/// Its node is done with it, or somebody removed it by force. What holds it may be waiting for the
/// claim to go.
fn is_shut_down(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
        && pod.metadata.deletion_grace_period_seconds == Some(0)
}

fn uses(pod: &Pod, claim: &PersistentVolumeClaim, key: &str) -> bool {
    let owners = || claim.metadata.owner_references.iter().flatten();
    let is_its_own = owners().any(|owner| owner.uid == meta::uid(&pod.metadata));
    !pods::node_name(pod).is_empty()
        && claims_of_pod(pod).iter().any(|used| used == key)
        && !(is_its_own && is_shut_down(pod))
}

/// Returns the patch that corrects a bound claim's condition `Unused`. A pod counts from its
/// creation to its end, also while it has no node.
fn unused_patch(claim: &PersistentVolumeClaim, users: &[Arc<Pod>]) -> Option<Patch> {
    let (status, reason, message) = match users.iter().all(|pod| pods::is_finished(pod)) {
        true => (
            "True",
            "NoPodsUsingPVC",
            "No pods are currently referencing this PVC",
        ),
        false => (
            "False",
            "PodUsingPVC",
            "A pod is currently referencing this PVC",
        ),
    };
    let mut conditions = claim
        .status
        .as_ref()
        .filter(|it| it.phase.as_deref() == Some("Bound"))?
        .conditions
        .iter()
        .flatten();
    if claim.metadata.deletion_timestamp.is_some()
        || conditions.any(|it| it.type_ == "Unused" && it.status == status)
    {
        return None;
    }
    let now = keelson_objects::time::now_seconds();
    let condition = json!({"type": "Unused", "status": status, "reason": reason, "message": message, "lastTransitionTime": now});
    Some(Patch::Strategic(
        json!({"metadata": {"uid": claim.metadata.uid}, "status": {"conditions": [condition]}}),
    ))
}

struct Claims {
    client: Client,
    claims: Informer<PersistentVolumeClaim>,
    pods: Informer<Pod>,
}

impl Claims {
    async fn is_used(&self, claim: &PersistentVolumeClaim) -> Result<bool, Error> {
        let key = meta::key(&claim.metadata);
        if self
            .pods
            .by_index(CLAIM, &key)
            .iter()
            .any(|pod| uses(pod, claim, &key))
        {
            return Ok(true);
        }
        // A pod that the cache does not show yet would lose its data.
        let pods = self
            .client
            .namespaced::<Pod>(meta::namespace(&claim.metadata));
        let all = pods.list(&ListOptions::default()).await?;
        Ok(all.items.iter().any(|pod| uses(pod, claim, &key)))
    }
}

impl Reconciler for Claims {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(claim) = self.claims.get_key(key) else {
            return Ok(None);
        };
        let api = self
            .client
            .namespaced::<PersistentVolumeClaim>(&key.namespace);
        let is_held = match plan(&claim.metadata, CLAIM_PROTECTION) {
            Step::Nothing => {
                if let Some(patch) = unused_patch(
                    &claim,
                    &self.pods.by_index(CLAIM, &meta::key(&claim.metadata)),
                ) {
                    api.patch_status(&key.name, &patch).await?;
                }
                return Ok(None);
            }
            Step::Protect => true,
            Step::Evaluate => false,
        };
        if !is_held && self.is_used(&claim).await? {
            return Ok(None);
        }
        let patch = patch(&claim.metadata, CLAIM_PROTECTION, is_held);
        api.patch(&key.name, &patch).await?;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::objects::fixtures::object;

    #[test]
    fn a_claim_is_unused_when_all_its_pods_have_ended() {
        assert!(
            unused_patch(
                &object(json!({"metadata": {}, "status": {"phase": "Pending"}})),
                &[]
            )
            .is_none()
        );
        for (before, phases, expected) in [
            (None, &[][..], Some("True")),
            (Some("True"), &["Succeeded"], None),
            (Some("True"), &["Failed", "Pending"], Some("False")),
            (Some("False"), &["Running"], None),
            (Some("False"), &["Failed"], Some("True")),
        ] {
            let conditions = before.map(|status| json!([{"type": "Unused", "status": status}]));
            let claim = object(
                json!({"metadata": {}, "status": {"phase": "Bound", "conditions": conditions}}),
            );
            let pod = |phase| Arc::new(object(json!({"metadata": {}, "status": {"phase": phase}})));
            let written = match unused_patch(&claim, &Vec::from_iter(phases.iter().map(pod))) {
                Some(Patch::Strategic(patch)) => patch,
                _ => Value::Null,
            };
            assert_eq!(
                written["status"]["conditions"][0]["status"].as_str(),
                expected,
                "{before:?} {phases:?}"
            );
        }
    }

    #[test]
    fn a_pod_on_a_node_uses_its_claims() {
        let claim: PersistentVolumeClaim =
            object(json!({"metadata": {"name": "data", "namespace": "n"}, "spec": {}}));
        let is_used = |spec: Value| {
            let pod = json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec});
            uses(&object(pod), &claim, "n/data")
        };
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        assert!(is_used(
            json!({"containers": [], "nodeName": "a", "volumes": volumes})
        ));
        assert!(!is_used(json!({"containers": [], "volumes": volumes})));
        assert!(!is_used(json!({"containers": [], "nodeName": "a"})));
    }
}
