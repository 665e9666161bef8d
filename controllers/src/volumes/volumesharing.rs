//! Lists on each shared volume the nodes that may mount it. [`keelson_volumes::sharing`] describes
//! the whole protocol.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{annotate, health, is_shared, state_of};
use keelson_client::{Cached as _, Client, ObjectKey};
use keelson_volumes::sharing::{self, CLIENTS, User};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use super::evictions::is_bound;
use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::storage::{CLAIM, claim_key, claims_of_pod};
use crate::objects::{Pod, pods};

/// How long a node keeps its access after its last pod, because a node reports a pod's end before
/// it unmounts. Without the unmount, the server would make other nodes wait for that node's
/// delegations until its lease expires.
const LINGER: Duration = Duration::from_secs(10);

const NAME: &str = "local-volume-sharing-controller";
pub const ENTRY: Entry = Entry {
    name: NAME,
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = context.queue();
    let controller = Arc::new(Controller {
        client: context.client.clone(),
        volumes: context.informer(),
        pods: context.informer(),
        nodes: context.informer(),
        leaving_since: Mutex::default(),
    });
    tokio::join!(
        controller.volumes.synced(),
        controller.pods.synced(),
        controller.nodes.synced()
    );
    context.start_workers(NAME, 1, &queue, controller.clone());
    context.spawn_vital(NAME, async move {
        let Controller { volumes, pods, .. } = &*controller;
        let queue_volumes = |_: Option<&Pod>, pod: &Pod| {
            let used = claims_of_pod(pod)
                .into_iter()
                .flat_map(|claim| volumes.by_index(CLAIM, &claim));
            used.filter(|volume| is_shared(volume))
                .for_each(|volume| queue.add(volume.key()));
        };
        let with_claims = pods.subscribe_to(|pod| !claims_of_pod(pod).is_empty());
        tokio::join!(
            follow::present(volumes, is_shared, |volume| queue.add(volume.key())),
            follow::changes_of(with_claims, volumes, &queue, queue_volumes),
        );
    });
}

struct Controller {
    client: Client,
    volumes: Informer<PersistentVolume>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    /// Since when each volume lists a node that has none of its pods.
    leaving_since: Mutex<HashMap<ObjectKey, Instant>>,
}

impl Reconciler for Controller {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let leaving_since = self.leaving_since.lock().remove(key);
        let Some(volume) = self.volumes.get_key(key) else {
            return Ok(None);
        };
        let state = state_of(&volume);
        let Some(present) = state.sharing.as_ref().map(|sharing| &sharing.clients) else {
            return Ok(None);
        };
        let claim = claim_key(&volume).filter(|_| is_bound(&volume));
        let mut users = claim
            .map(|claim| self.pods.by_index(CLAIM, &claim))
            .unwrap_or_default();
        users.retain(|pod| !pods::node_name(pod).is_empty() && !pods::is_finished(pod));
        let is_deleted = |pod: &Pod| pod.metadata.deletion_timestamp.is_some();
        let mut wanted = sharing::clients(users.iter().map(|pod| User {
            node: pods::node_name(pod),
            health: health(self.nodes.get("", pods::node_name(pod)).as_deref()),
            is_deleted: is_deleted(pod),
        }));

        // Check again later, because the node of a deleted pod may yet go silent.
        let mut again = users.iter().any(|pod| is_deleted(pod)).then_some(LINGER);
        let since = leaving_since.unwrap_or_else(Instant::now);
        // Access does not linger while the volume holds pods back, because a move or a rollback
        // waits for the server's end.
        if !present.is_subset(&wanted) && state.hold().is_none() && since.elapsed() < LINGER {
            wanted.extend(present.iter().cloned());
            self.leaving_since.lock().insert(key.clone(), since);
            again = Some(LINGER.saturating_sub(since.elapsed()));
        }
        if wanted != *present || state.unreadable == Some(CLIENTS) {
            annotate(
                &self.client,
                &volume,
                json!({CLIENTS: json!(wanted).to_string()}),
            )
            .await?;
        }
        Ok(again)
    }
}
