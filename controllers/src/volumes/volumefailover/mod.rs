//! Switches volumes to their standby when their node or their disk is lost, and says whether that
//! would work now. [`keelson_volumes::standby`] describes the whole protocol, and takes the
//! decisions.

mod set_aside;
mod stopping;
mod view;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::local_volumes::{health, image_mode, node_of, state_of};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached as _, DeleteOptions, ObjectKey};
use keelson_volumes::annotation;
use keelson_volumes::failover::{Health, Obstacle, Step, next_step};
use keelson_volumes::image::Fault;
use keelson_volumes::moves::Arrival;
use keelson_volumes::standby::{
    ABANDONED, ANNOTATIONS, FAILOVER, Loss, MAX_DATA_LOSS, PROTECTION, Protection, REQUEST,
    SUPERSEDED, Superseded,
};
use serde_json::json;
use view::{Caches, View};

use super::switch;
use super::writes::{Write, Writer};
use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::storage::{Item, bound_volume, claim_key, claims_of_pod, max_data_loss};
use crate::objects::{Pod, meta, nodes, pods};

const WORKERS: usize = 4;
/// While a failover waits for pods to go, the caches are read again after this time.
const POLL: Duration = Duration::from_millis(200);
/// A volume's protection depends on many objects, and is checked at this interval.
const SLOW_POLL: Duration = Duration::from_secs(3);

const NAME: &str = "volume-failover-controller";
pub const ENTRY: Entry = Entry {
    name: NAME,
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = WorkQueue::new();
    let caches = Caches {
        volumes: context.informer(),
        claims: context.informer(),
        pods: context.informer(),
        nodes: context.informer(),
        unused_since: Default::default(),
    };
    tokio::join!(
        caches.volumes.synced(),
        caches.claims.synced(),
        caches.pods.synced(),
        caches.nodes.synced()
    );
    let controller = Arc::new(Controller {
        caches,
        writer: Writer::new(&context, NAME),
    });
    context.start_workers(NAME, WORKERS, &queue, controller.clone());
    context.spawn_vital(NAME, follow_changes(controller, queue));
}

async fn follow_changes(controller: Arc<Controller>, queue: WorkQueue<Item>) {
    let Caches {
        volumes,
        claims,
        nodes,
        pods,
        ..
    } = &controller.caches;
    let is_involved = |it: &PersistentVolume| {
        ANNOTATIONS
            .iter()
            .any(|key| meta::annotation(&it.metadata, key).is_some())
    };
    let asks = |it: &PersistentVolumeClaim| {
        [REQUEST, MAX_DATA_LOSS]
            .iter()
            .any(|key| meta::annotation(&it.metadata, key).is_some())
    };
    let is_unwell = |node: &Node| health(Some(node)) != Health::Healthy;
    let has_claims = |pod: &Pod| !pods::node_name(pod).is_empty() && !claims_of_pod(pod).is_empty();
    let queue_group = |volume: &PersistentVolume| {
        queue.add(Item::Volume(volume.key()));
        state_of(volume)
            .members()
            .iter()
            .for_each(|name| queue.add(Item::Volume(ObjectKey::new("", name))));
    };
    let queue_volumes = |node: &Node| {
        let is_here = |it: &&Arc<PersistentVolume>| {
            node_of(it) == node.metadata.name.as_deref() && is_involved(it)
        };
        volumes
            .store()
            .values()
            .filter(is_here)
            .for_each(|volume| queue.add(Item::Volume(volume.key())));
    };
    tokio::join!(
        follow::present(volumes, is_involved, queue_group),
        follow::present(claims, asks, |claim| queue.add(Item::Claim(claim.key()))),
        follow::present(nodes, is_unwell, queue_volumes),
        follow::present(pods, has_claims, |pod| controller.caches.note_use(pod)),
    );
}

struct Controller {
    caches: Caches,
    writer: Writer,
}

impl Controller {
    /// Warns of annotations that have no effect.
    async fn check_claim(&self, claim: &PersistentVolumeClaim) -> Result<(), Error> {
        let is_unfit = meta::annotation(&claim.metadata, REQUEST) == Some("true")
            && bound_volume(&self.caches.volumes, claim)
                .is_some_and(|volume| image_mode(&volume).is_none());
        let unfit = is_unfit.then(|| {
            "only a claim of the class sized has a standby; see `keelson volume convert`".to_owned()
        });
        let Some(why) = max_data_loss(claim).err().or(unfit) else {
            return Ok(());
        };
        Ok(self
            .writer
            .apply(Write::warn(claim, "InvalidStandby", why))
            .await?)
    }

    /// Returns an event for the volume's claim, which its users can see.
    fn warning(&self, volume: &PersistentVolume, reason: &'static str, message: String) -> Write {
        match self.caches.claim(volume) {
            Some(claim) => Write::warn(&*claim, reason, message),
            None => Write::warn(volume, reason, message),
        }
    }

    fn explain(
        &self,
        View {
            object,
            volume,
            situation,
            ..
        }: &View,
        why: &Obstacle,
    ) -> Write {
        let claim = claim_key(object).unwrap_or_default();
        let trouble = match situation.bad_copy() {
            Some(state) => format!("The volume is {state}, and"),
            None => format!("The node {} is down, and the volume", volume.node),
        };
        let message = format!(
            "{trouble} does not fail over by itself: {why}. To go on with the standby's copy, type: keelson volume failover {claim}"
        );
        self.warning(object, "VolumeFailoverWaits", message)
    }

    fn switch(
        &self,
        volume: &PersistentVolume,
        to: &str,
        generation: u64,
        loss: Loss,
    ) -> Vec<Write> {
        let arrival = Arrival {
            generation,
            at: Timestamp::now().as_second(),
        };
        let Some(patch) = self
            .caches
            .nodes
            .get("", to)
            .and_then(|node| switch::patch(volume, &node, arrival))
        else {
            let message =
                format!("The volume fails over to {to}, which is not in the cluster: let it join");
            return vec![self.warning(volume, "VolumeFailoverWaits", message)];
        };
        let (from, time) = (
            node_of(volume).unwrap_or_default(),
            Timestamp::from_second(loss.since).unwrap_or_default(),
        );
        let bound = loss.at_most.map(|lost| {
            format!(
                ", so the writes of at most {}s are lost",
                lost.as_secs().saturating_add(1)
            )
        });
        let message = format!(
            "The volume has failed over from {from} to {to}. Its data is from {time}{}. When {from} returns, its data is kept as \
             the VolumeSnapshot {}",
            bound.unwrap_or_default(),
            set_aside::snapshot_name(volume, generation)
        );
        vec![
            Write::patch(volume, patch),
            self.warning(volume, "VolumeFailedOver", message),
        ]
    }

    async fn create_snapshot(
        &self,
        volume: &PersistentVolume,
        old: &Superseded,
    ) -> Result<(), Error> {
        let Some((content, snapshot)) = set_aside::objects(volume, old) else {
            return Ok(());
        };
        match self.writer.apply(Write::create(&content)).await {
            Err(error) if !error.is_already_exists() => return Err(error.into()),
            _ => {}
        }
        match self.writer.apply(Write::create(&snapshot)).await {
            // A quota, or the end of the namespace, must not hold up the next failover.
            Err(error) if error.is_forbidden() || error.is_not_found() => {
                let name = meta::name(&content.metadata);
                let message = format!(
                    "The data of {} is kept only as the VolumeSnapshotContent {name}: {error}",
                    old.node
                );
                Ok(self
                    .writer
                    .apply(self.warning(volume, "SnapshotFailed", message))
                    .await?)
            }
            Err(error) if !error.is_already_exists() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Deletes the pods that use the group. They are not evicted, since no PodDisruptionBudget
    /// should protect a pod whose writes are lost.
    async fn stop(&self, view: &View) -> Result<(), Error> {
        let claims = Vec::from_iter(view.members.iter().filter_map(|member| claim_key(member)));
        let has_failed_disk = view
            .situation
            .group
            .iter()
            .all(|member| member.fault() == Some(Fault::DiskFailed));
        for pod in &view.users {
            let cannot_write = has_failed_disk
                && claims_of_pod(pod)
                    .iter()
                    .all(|claim| claims.contains(claim));
            let pod = &pod.metadata;
            if let Some(seconds) = stopping::grace_period(pod, cannot_write, Timestamp::now()) {
                let how = DeleteOptions::of_uid(meta::uid(pod)).grace_period_seconds(seconds);
                self.writer
                    .client
                    .namespaced::<Pod>(meta::namespace(pod))
                    .delete(meta::name(pod), &how)
                    .await?;
            }
        }
        Ok(())
    }

    async fn advance(&self, mut view: View) -> Result<Option<Duration>, Error> {
        if next_step(&view.volume, &view.situation) == Step::ReadFresh {
            view.refresh(&self.writer.client).await?;
        }
        let View {
            object,
            volume,
            members,
            situation,
            ..
        } = &view;
        // The pods of a node that has just been fenced are about to be deleted.
        let awaits_pods = situation.primary == Health::Fenced && situation.is_in_use;
        let is_early = awaits_pods
            && self
                .caches
                .nodes
                .get("", &volume.node)
                .is_some_and(|node| nodes::is_ready(&node));
        let step = next_step(volume, situation);
        let is_at_rest = matches!(step, Step::Nothing | Step::Explain(_)) && !is_early;
        let mut writes = match step {
            Step::Explain(why) if !is_early => vec![self.explain(&view, &why)],
            Step::Nothing | Step::ReadFresh | Step::Explain(_) => Vec::new(),
            Step::StopPods => self.stop(&view).await.map(|()| Vec::new())?,
            Step::Mark(member, failover) => vec![Write::annotate(
                &*members[member],
                json!({FAILOVER: failover}),
            )],
            Step::Unmark => vec![Write::annotate(&**object, json!({FAILOVER: null}))],
            Step::Abandon(abandoned) => vec![Write::annotate(
                &**object,
                json!({FAILOVER: null, ABANDONED: abandoned}),
            )],
            Step::Switch {
                member,
                to,
                generation,
                loss,
            } => self.switch(&members[member], &to, generation, loss),
            Step::SetAside(old) => {
                self.create_snapshot(object, &old).await?;
                vec![Write::annotate(&**object, json!({SUPERSEDED: null}))]
            }
        };
        let obstacle = situation
            .protection()
            .err()
            .map(|obstacle| obstacle.to_string());
        let protection = volume.pair.as_ref().map(|_| Protection { obstacle });
        // Writing the protection during a switch would make the switch's conditional writes
        // conflict.
        let is_switching = volume.failover.is_some() || volume.moves.holds_pods();
        if is_at_rest
            && !is_switching
            && protection != annotation(&object.metadata.annotations, PROTECTION)
        {
            writes.push(Write::annotate(&**object, json!({PROTECTION: protection})));
        }
        let unplaced = volume.unplaced.as_ref().filter(|_| volume.pair.is_none());
        writes.extend(unplaced.map(|why| {
            self.warning(
                object,
                "NoStandby",
                format!("The volume has no standby: {why}"),
            )
        }));
        self.writer.apply_in_order(writes).await?;
        Ok(volume.pair.as_ref().map(|_| {
            if awaits_pods || volume.failover.is_some() {
                POLL
            } else {
                SLOW_POLL
            }
        }))
    }
}

impl Reconciler for Controller {
    type Key = Item;

    async fn reconcile(&self, item: &Item) -> Result<Option<Duration>, Error> {
        match item {
            Item::Claim(key) => {
                let Some(claim) = self.caches.claims.get_key(key) else {
                    return Ok(None);
                };
                self.check_claim(&claim).await.map(|()| None)
            }
            Item::Volume(key) => {
                let Some(view) = self.caches.view(key) else {
                    return Ok(None);
                };
                self.advance(view).await
            }
        }
    }
}
