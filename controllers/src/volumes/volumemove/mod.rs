//! Stops the pods of a local volume that has been copied, and points the volume to its new node.
//! [`keelson_volumes::moves`] describes the whole protocol.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{annotate, is_shared, node_of, state_of};
use keelson_client::storage::claim_of;
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached as _, Client, DeleteOptions, ObjectKey, Patch, reference};
use keelson_volumes::mover::{self, Situation, Step};
use keelson_volumes::moves::{self, Arrival, Failure, MOVE, REQUEST, State};
use serde_json::json;

use super::evictions::{self, is_bound};
use super::origins::is_being_cloned;
use super::switch;
use super::writes::REPEAT_EVENT;
use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::storage::{CLAIM, claims_of_pod};
use crate::objects::{Pod, meta, pods};

const WORKERS: usize = 2;
const POLL: Duration = Duration::from_millis(500);
/// An eviction that a budget refuses, and a switch to an unknown node, are tried again after this
/// time.
const RETRY_DELAY: Duration = Duration::from_secs(5);

const NAME: &str = "local-volume-move-controller";
pub const ENTRY: Entry = Entry {
    name: NAME,
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = context.queue();
    let mover = Arc::new(Mover {
        client: context.client.clone(),
        volumes: context.informer(),
        pods: context.informer(),
        nodes: context.informer(),
        events: context.events(NAME),
    });
    tokio::join!(
        mover.volumes.synced(),
        mover.pods.synced(),
        mover.nodes.synced()
    );
    context.start_workers(NAME, WORKERS, &queue, mover.clone());
    context.spawn_vital(NAME, follow_changes(mover, queue));
}

/// Queues the volumes that move or have moved, when they change or a pod waits for them.
async fn follow_changes(mover: Arc<Mover>, queue: WorkQueue<ObjectKey>) {
    let is_involved = |volume: &PersistentVolume| state_of(volume).moves != State::default();
    let waits_with_claims =
        |pod: &Pod| pods::phase(pod) == "Pending" && !claims_of_pod(pod).is_empty();
    let queue_volumes = |pod: &Pod| {
        mover
            .volumes_of(pod)
            .iter()
            .filter(|volume| is_involved(volume))
            .for_each(|volume| queue.add(volume.key()));
    };
    tokio::join!(
        follow::present(&mover.volumes, is_involved, |volume| queue
            .add(volume.key())),
        follow::present(&mover.pods, waits_with_claims, queue_volumes),
    );
}

struct Mover {
    client: Client,
    volumes: Informer<PersistentVolume>,
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    events: EventRecorder,
}

fn summarize(pod: &Pod) -> mover::Pod {
    mover::Pod {
        name: meta::name(&pod.metadata).to_owned(),
        node: pods::node_name(pod).to_owned(),
        created: meta::created(&pod.metadata).as_second(),
        has_controller: meta::controller_of(&pod.metadata).is_some(),
    }
}

impl Mover {
    /// Returns the volumes of the pod's claims, without the ephemeral ones.
    fn volumes_of(&self, pod: &Pod) -> Vec<Arc<PersistentVolume>> {
        let sources = pod
            .spec
            .iter()
            .flat_map(|spec| spec.volumes.iter().flatten());
        let claims = sources.filter_map(|source| source.persistent_volume_claim.as_ref());
        let keys =
            claims.map(|claim| meta::join_key(meta::namespace(&pod.metadata), &claim.claim_name));
        keys.flat_map(|key| self.volumes.by_index(CLAIM, &key))
            .filter(|volume| is_bound(volume))
            .collect()
    }

    /// Collects what the planner needs to know of a volume and its pods. Returns `None` if the
    /// volume is not a local one.
    fn situation(&self, volume: &PersistentVolume, users: &[Arc<Pod>]) -> Option<Situation> {
        let others = users
            .iter()
            .flat_map(|pod| self.volumes_of(pod))
            .filter(|other| {
                other.metadata.name != volume.metadata.name
                    && !is_shared(volume)
                    && !is_shared(other)
            });
        let is_cordoned = |node: Arc<Node>| {
            node.spec
                .as_ref()
                .is_some_and(|spec| spec.unschedulable == Some(true))
        };
        let summary = state_of(volume);
        let target = summary
            .moves
            .current
            .as_ref()
            .and_then(|current| self.nodes.get("", &current.to));
        Some(Situation {
            volume: summary,
            is_target_open: target.map(is_cordoned) == Some(false),
            is_deleted: volume.metadata.deletion_timestamp.is_some(),
            is_node_cordoned: self.nodes.get("", node_of(volume)?).map(is_cordoned),
            siblings: others
                .filter(|other| node_of(other).is_some())
                .map(|other| state_of(&other))
                .collect(),
            pods: users.iter().map(|pod| summarize(pod)).collect(),
        })
    }

    /// Points the volume to the node `to`. Returns false if the cluster has no such node.
    async fn switch(
        &self,
        volume: &PersistentVolume,
        to: &str,
        arrival: Arrival,
    ) -> Result<bool, Error> {
        let Some(patch) = self
            .nodes
            .get("", to)
            .and_then(|node| switch::patch(volume, &node, arrival))
        else {
            return Ok(false);
        };
        self.client
            .all::<PersistentVolume>()
            .patch(meta::name(&volume.metadata), &Patch::Merge(patch))
            .await?;
        Ok(true)
    }
}

impl Reconciler for Mover {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(volume) = self.volumes.get_key(key) else {
            return Ok(None);
        };
        let users = evictions::users(&self.pods, &volume);
        let Some(situation) = self.situation(&volume, &users) else {
            return Ok(None);
        };
        let (now, from) = (Timestamp::now().as_second(), &situation.volume.node);
        let subject = claim_of(&volume)
            .filter(|_| is_bound(&volume))
            .cloned()
            .unwrap_or_else(|| reference(&*volume));
        match situation.next_step(now) {
            Step::Nothing => {}
            Step::Wait => return Ok(Some(POLL)),
            // A clone can only be made on the node that has its source.
            Step::Stop(_) if is_being_cloned(&self.volumes, &key.name) => return Ok(Some(POLL)),
            Step::Stop(stopping) => {
                drop(annotate(&self.client, &volume, json!({MOVE: stopping})).await?)
            }
            Step::Return(node) => {
                drop(annotate(&self.client, &volume, json!({REQUEST: node})).await?)
            }
            Step::Evict(indexes) => {
                let since = situation
                    .volume
                    .moves
                    .current
                    .as_ref()
                    .and_then(|current| current.stopping_since)
                    .unwrap_or(now);
                let is_event_due =
                    now.abs_diff(since) % REPEAT_EVENT.as_secs() <= RETRY_DELAY.as_secs();
                for pod in indexes.into_iter().map(|index| &users[index]) {
                    if let Err(message) = evictions::evict(&self.client, pod).await
                        && is_event_due
                    {
                        self.events.warning(&subject, "VolumeMoveWaits", message);
                    }
                }
                return Ok(Some(RETRY_DELAY));
            }
            Step::Switch { to, generation } => {
                if !self
                    .switch(
                        &volume,
                        &to,
                        Arrival {
                            generation,
                            at: now,
                        },
                    )
                    .await?
                {
                    let message = format!(
                        "The data has moved to {to}, which is not in the cluster: let it join"
                    );
                    self.events.warning(&subject, "VolumeMoveWaits", message);
                    return Ok(Some(RETRY_DELAY));
                }
                self.events.normal(
                    &subject,
                    "VolumeMoved",
                    format!("The volume has moved from {from} to {to}"),
                );
            }
            Step::GiveUp(message) => {
                let event = format!("The volume stays on {from}: {message}");
                annotate(
                    &self.client,
                    &volume,
                    moves::ended(Some(Failure {
                        message,
                        at: now,
                        had_begun: true,
                    })),
                )
                .await?;
                self.events.warning(&subject, "VolumeMoveFailed", event);
            }
            Step::Delete(indexes) => {
                for pod in indexes.into_iter().map(|index| &users[index].metadata) {
                    let api = self.client.namespaced::<Pod>(meta::namespace(pod));
                    api.delete(meta::name(pod), &DeleteOptions::of_uid(meta::uid(pod)))
                        .await?;
                }
            }
        }
        Ok(None)
    }
}
