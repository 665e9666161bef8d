//! A claim stays as long as a pod on a node uses it.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Client, ListOptions, ObjectKey};
use keelson_objects::storage::CLAIM_PROTECTION;

use super::{Step, patch, plan};
use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::storage::{CLAIM, claims_of_pod};
use crate::objects::{Pod, meta, pods};

const WORKERS: usize = 5;

pub const ENTRY: Entry =
    Entry { name: "persistentvolumeclaim-protection-controller", prepare: |_| entry::ready(start) };

async fn start(context: Arc<Context>) {
    let queue = context.queue();
    let (claims, pods): (Informer<PersistentVolumeClaim>, Informer<Pod>) = (context.informer(), context.informer());
    tokio::join!(claims.synced(), pods.synced());
    let controller = Arc::new(Claims { client: context.client.clone(), claims: claims.clone(), pods: pods.clone() });
    context.start_workers(ENTRY.name, WORKERS, &queue, controller);
    context.spawn_vital(ENTRY.name, follow::objects(claims.clone(), queue.clone()));
    context.spawn_vital(ENTRY.name, follow_pods(pods, claims, queue));
}

/// A claim may go when a pod does, or when one ends.
async fn follow_pods(pods: Informer<Pod>, claims: Informer<PersistentVolumeClaim>, queue: WorkQueue<ObjectKey>) {
    let mut changes = pods.subscribe_to(|pod| !claims_of_pod(pod).is_empty());
    while let Some(event) = changes.next().await {
        let pod = match event {
            Event::Deleted(pod) => pod,
            Event::Applied { old: Some(old), new } if old.metadata.uid != new.metadata.uid => old,
            Event::Applied { new, .. } if is_shut_down(&new) => new,
            Event::Applied { .. } => continue,
            Event::Resync => {
                follow::all(&claims, &queue);
                continue;
            }
        };
        for claim in claims_of_pod(&pod) {
            if let Some((namespace, name)) = claim.split_once('/') {
                queue.add(ObjectKey::new(namespace, name));
            }
        }
    }
}

/// Its node is done with it, or somebody removed it by force. What holds it may be waiting for the claim to go.
fn is_shut_down(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some() && pod.metadata.deletion_grace_period_seconds == Some(0)
}

fn uses(pod: &Pod, claim: &PersistentVolumeClaim, key: &str) -> bool {
    let owners = || claim.metadata.owner_references.iter().flatten();
    let is_its_own = owners().any(|owner| owner.uid == meta::uid(&pod.metadata));
    !pods::node_name(pod).is_empty()
        && claims_of_pod(pod).iter().any(|used| used == key)
        && !(is_its_own && is_shut_down(pod))
}

struct Claims {
    client: Client,
    claims: Informer<PersistentVolumeClaim>,
    pods: Informer<Pod>,
}

impl Claims {
    async fn is_used(&self, claim: &PersistentVolumeClaim) -> Result<bool, Error> {
        let key = meta::key(&claim.metadata);
        if self.pods.by_index(CLAIM, &key).iter().any(|pod| uses(pod, claim, &key)) {
            return Ok(true);
        }
        // A pod that the cache does not show yet would lose its data.
        let pods = self.client.namespaced::<Pod>(meta::namespace(&claim.metadata));
        let all = pods.list(&ListOptions::default()).await?;
        Ok(all.items.iter().any(|pod| uses(pod, claim, &key)))
    }
}

impl Reconciler for Claims {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(claim) = self.claims.get_key(key) else { return Ok(None) };
        let is_held = match plan(&claim.metadata, CLAIM_PROTECTION) {
            Step::Nothing => return Ok(None),
            Step::Protect => true,
            Step::Evaluate => false,
        };
        if !is_held && self.is_used(&claim).await? {
            return Ok(None);
        }
        let patch = patch(&claim.metadata, CLAIM_PROTECTION, is_held);
        let api = self.client.namespaced::<PersistentVolumeClaim>(&key.namespace);
        api.patch(&key.name, &patch).await?;
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixtures::object;

    #[test]
    fn a_pod_on_a_node_uses_its_claims() {
        let claim: PersistentVolumeClaim = object(json!({"metadata": {"name": "data", "namespace": "n"}, "spec": {}}));
        let is_used = |spec: Value| {
            let pod = json!({"metadata": {"name": "p", "namespace": "n"}, "spec": spec});
            uses(&object(pod), &claim, "n/data")
        };
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        assert!(is_used(json!({"containers": [], "nodeName": "a", "volumes": volumes})));
        assert!(!is_used(json!({"containers": [], "volumes": volumes})));
        assert!(!is_used(json!({"containers": [], "nodeName": "a"})));
    }
}
