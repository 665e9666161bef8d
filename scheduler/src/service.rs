//! The actor: takes changes from the caches, decides for the pods whose turn it is, hands the
//! outcomes over.
//!
//! A message names what has changed; what it has become is read from the caches. So one can be lost
//! with an actor that failed: the next one starts from the caches.

mod consulting;
mod devices;
mod placing;
mod snapshot;
mod storage;

use std::sync::Arc;
use std::time::Duration;

use consulting::{Line, Reply};
pub(crate) use devices::DeviceCaches;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use keelson_client::informer::Informer;
use keelson_client::{Error, ObjectKey};
use keelson_process::BoxError;
use keelson_process::supervision::Actor;
use keelson_volumes::storage::sized::Room;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use crate::cluster::{Budget, ClusterState, NodeChange, Pod, PodInfo};
use crate::extenders::Extender;
use crate::hints::Changes;
use crate::metrics::Counts;
use crate::outcome::{ClaimWrites, Outcomes};
use crate::profile::Profiles;
use crate::queue::Queue;
use crate::reservations::{Reservations, Written};

/// Decisions in one go, before other messages get their turn.
const BATCH: usize = 64;
/// How often pods that nothing helps are evaluated.
pub(crate) const FLUSH: Duration = Duration::from_secs(30);

pub(crate) enum Message {
    Pods(Vec<ObjectKey>),
    Nodes(Vec<ObjectKey>),
    Namespaces(Vec<ObjectKey>),
    /// A binding failed.
    Unbound {
        pod: Arc<PodInfo>,
        attempts: u32,
    },
    Claims(Vec<ObjectKey>),
    Volumes(Vec<ObjectKey>),
    Classes(Vec<ObjectKey>),
    Drivers(Vec<ObjectKey>),
    DriverNodes(Vec<ObjectKey>),
    Capacities(Vec<ObjectKey>),
    Budgets(Vec<ObjectKey>),
    DeviceClasses(Vec<ObjectKey>),
    DeviceTaintRules,
    ResourceSlices(Vec<ObjectKey>),
    ResourceClaims(Vec<ObjectKey>),
    /// A pod's ResourceClaims were written, or could not be.
    Allocated {
        pod: Arc<PodInfo>,
        attempts: u32,
        writes: ClaimWrites,
    },
    /// Volumes were asked for, or could not be.
    Asked {
        pod: Arc<PodInfo>,
        outcome: Result<Written, Error>,
    },
    /// Extenders have responded, or one has failed.
    Responded {
        pod: Arc<PodInfo>,
        attempts: u32,
        response: Result<Reply, String>,
    },
    /// There may be pods to decide for.
    Continue,
    /// Changes were dropped: everything is to be read again.
    Reload,
    Flush,
}

/// The caches that the scheduler reads.
#[derive(Clone)]
pub(crate) struct Caches {
    pub pods: Informer<Pod>,
    pub nodes: Informer<Node>,
    pub namespaces: Informer<Namespace>,
    pub claims: Informer<PersistentVolumeClaim>,
    pub volumes: Informer<PersistentVolume>,
    pub classes: Informer<StorageClass>,
    pub drivers: Informer<CSIDriver>,
    pub driver_nodes: Informer<CSINode>,
    pub capacities: Informer<CSIStorageCapacity>,
    pub budgets: Informer<PodDisruptionBudget>,
    pub devices: DeviceCaches,
}

impl Caches {
    /// Resolves when all are complete; false if the process ended before.
    pub async fn synced(&self) -> bool {
        let cluster =
            self.pods.synced().await && self.nodes.synced().await && self.namespaces.synced().await;
        let storage = self.claims.synced().await
            && self.volumes.synced().await
            && self.classes.synced().await;
        let drivers = self.drivers.synced().await
            && self.driver_nodes.synced().await
            && self.devices.synced().await;
        cluster
            && storage
            && drivers
            && self.capacities.synced().await
            && self.budgets.synced().await
    }
}

/// How the role asks for its next turn: at once, or at a time.
#[derive(Clone)]
pub(crate) struct Turns {
    pub now: Arc<Notify>,
    pub at: watch::Sender<Option<Instant>>,
    pub news: mpsc::UnboundedSender<Message>,
}

pub(crate) struct Scheduler {
    caches: Caches,
    outcomes: Outcomes,
    counts: Counts,
    turns: Turns,
    profiles: Profiles,
    extenders: Arc<[Extender]>,
    cluster: ClusterState,
    queue: Queue,
    line: Line,
    reservations: Reservations,
    allocating: devices::Allocating,
    start: usize,
}

impl Scheduler {
    pub(crate) fn new(
        caches: Caches,
        outcomes: Outcomes,
        counts: Counts,
        turns: Turns,
        profiles: Profiles,
        extenders: Arc<[Extender]>,
    ) -> Scheduler {
        Scheduler {
            caches,
            outcomes,
            counts,
            turns,
            profiles,
            extenders,
            cluster: ClusterState::default(),
            queue: Queue::default(),
            line: Line::default(),
            reservations: Reservations::default(),
            allocating: devices::Allocating::default(),
            start: 0,
        }
    }

    /// Starts from what the caches hold.
    fn load(&mut self) {
        self.fill();
        self.work();
    }

    fn fill(&mut self) {
        let devices = std::mem::take(&mut self.cluster).devices;
        self.queue = Queue::default();
        self.line = Line::default();
        self.reservations = Reservations::default();
        self.load_devices(devices);
        let mut changes = Changes::default();
        for (key, _) in self.caches.classes.store().iter() {
            self.take_class(key, &mut changes);
        }
        for (key, _) in self.caches.volumes.store().iter() {
            self.take_volume(key, &mut changes);
        }
        for (key, _) in self.caches.claims.store().iter() {
            self.take_claim(key, &mut changes);
        }
        for (key, _) in self.caches.drivers.store().iter() {
            self.take_driver(key, &mut changes);
        }
        for (key, _) in self.caches.driver_nodes.store().iter() {
            self.take_driver_node(key, &mut changes);
        }
        for (key, _) in self.caches.capacities.store().iter() {
            self.take_capacity(key, &mut changes);
        }
        for (key, _) in self.caches.budgets.store().iter() {
            self.take_budget(key);
        }
        for (key, _) in self.caches.namespaces.store().iter() {
            self.take_namespace(key, &mut changes);
        }
        for (key, _) in self.caches.nodes.store().iter() {
            self.take_node(key, &mut changes);
        }
        let pods = self.caches.pods.store();
        self.cluster.reserve(pods.len());
        for (key, pod) in pods.iter() {
            self.set_pod(key, Some(pod.clone()), &mut changes);
        }
        // Nobody has been rejected yet whom any of this could help.
        self.cluster.take_pod_changes();
    }

    fn take_node(&mut self, key: &ObjectKey, changes: &mut Changes) {
        match self.caches.nodes.get_key(key) {
            Some(node) => {
                // Extenders keep what they know of a node in its annotations.
                let known = self
                    .cluster
                    .node(&key.name)
                    .and_then(|known| known.node.as_ref());
                let is_annotated = !self.extenders.is_empty()
                    && known.is_some_and(|known| {
                        known.metadata.annotations != node.metadata.annotations
                    });
                changes.volumes |= known.and_then(|known| Room::of(&known.metadata.annotations))
                    != Room::of(&node.metadata.annotations);
                if self.cluster.set_node(node) == NodeChange::Relevant || is_annotated {
                    changes.nodes.insert(key.name.to_string());
                    changes.elsewhere = true;
                }
            }
            None => {
                self.cluster.remove_node(&key.name);
                changes.elsewhere = true;
            }
        }
    }

    fn take_namespace(&mut self, key: &ObjectKey, changes: &mut Changes) {
        let namespace = self.caches.namespaces.get_key(key);
        let labels =
            namespace.map(|namespace| namespace.metadata.labels.clone().unwrap_or_default());
        if self.cluster.namespace_labels(&key.name) != labels.as_ref() {
            self.cluster.set_namespace(&key.name, labels);
            changes.elsewhere = true;
        }
    }

    fn take_budget(&mut self, key: &ObjectKey) {
        let budget = self.caches.budgets.get_key(key);
        self.cluster
            .set_budget(key, budget.and_then(|budget| Budget::of(&budget)));
    }

    fn take_pod(&mut self, key: &ObjectKey, changes: &mut Changes) {
        self.set_pod(key, self.caches.pods.get_key(key), changes);
    }

    fn set_pod(&mut self, key: &ObjectKey, pod: Option<Arc<Pod>>, changes: &mut Changes) {
        let Some(pod) = pod
            .filter(|pod| !pod.is_finished())
            .map(|pod| self.evaluated(pod))
        else {
            self.queue.remove(key);
            self.reservations.remove(key, &mut self.cluster.storage);
            changes.nodes.extend(self.cluster.remove_pod(key));
            return;
        };
        changes
            .nodes
            .extend(self.cluster.remove_predecessor(key, pod.uid()));
        if pod.node_name().is_some() {
            self.queue.remove(key);
            changes.nodes.extend(self.cluster.set_pod(pod));
        } else if self.is_mine(&pod) && !self.cluster.is_assumed(key, pod.uid()) {
            self.queue.set(pod);
        } else if pod.is_terminating() {
            self.queue.remove(key);
            if self
                .reservations
                .remove(key, &mut self.cluster.storage)
                .is_some()
            {
                changes.nodes.extend(self.cluster.forget(key, pod.uid()));
            }
            changes.nodes.extend(self.cluster.end_nomination(key));
        }
    }

    fn is_mine(&self, pod: &PodInfo) -> bool {
        self.profiles.get(pod.scheduler_name()).is_some() && !pod.is_terminating()
    }

    /// A pod that is to be placed is evaluated by the rules of its profile.
    fn evaluated(&self, pod: Arc<Pod>) -> Arc<PodInfo> {
        let pod = PodInfo::new(pod);
        let profile = self
            .profiles
            .get(pod.scheduler_name())
            .filter(|_| pod.node_name().is_none());
        Arc::new(match profile {
            Some(profile) => pod.under(profile).with_classes(&self.cluster.devices),
            None => pod,
        })
    }

    /// Wakes the pods that these changes, and those of pods on nodes, may help.
    fn release(&mut self, mut changes: Changes) {
        changes.pods.extend(self.cluster.take_pod_changes());
        changes.volumes |= std::mem::take(&mut self.cluster.storage.has_freed_room);
        if !changes.is_empty() {
            self.line.is_outdated = true;
            let cluster = &self.cluster;
            self.queue.release(Instant::now(), |pod, failed| {
                changes.may_help(cluster, pod, failed)
            });
        }
    }

    /// Decides for the pods whose turn it is, a batch of them.
    fn work(&mut self) {
        let mut changes = Changes::default();
        for _ in 0..BATCH {
            let Some((pod, attempts)) = self.queue.pop(Instant::now()) else {
                break;
            };
            match self
                .extenders
                .iter()
                .any(|extender| extender.is_concerned(&pod))
            {
                true => self.line.join(pod, attempts),
                false => self.try_pod(pod, attempts, &mut changes),
            }
        }
        // Pods that were just placed may be what others wait for.
        self.release(changes);
        if self.consult_next() {
            self.turns.now.notify_one();
        }
        let depth = self.queue.depth();
        self.counts.depth(depth.by_name());
        if depth.active > 0 {
            self.turns.now.notify_one();
        }
        let next = self.queue.next_due();
        self.turns
            .at
            .send_if_modified(|at| std::mem::replace(at, next) != next);
    }

    /// A binding did not come about: what was assumed is free again.
    fn unbound(&mut self, pod: &PodInfo, attempts: u32, changes: &mut Changes) {
        self.counts.failed(pod, "error", pod.began.get().copied());
        changes
            .nodes
            .extend(self.cluster.forget(&pod.key, pod.uid()));
        let present = self.caches.pods.get_key(&pod.key);
        let present = present
            .filter(|present| !present.is_finished())
            .map(|present| self.evaluated(present));
        if let Some(present) =
            present.filter(|present| present.node_name().is_none() && self.is_mine(present))
        {
            self.queue.failed(present, attempts, Instant::now());
        }
    }
}

impl Actor for Scheduler {
    type Message = Message;

    async fn started(&mut self) -> Result<(), BoxError> {
        self.load();
        Ok(())
    }

    async fn handle(&mut self, message: Message) -> Result<(), BoxError> {
        let mut changes = Changes::default();
        match message {
            Message::Pods(keys) => keys.iter().for_each(|key| self.take_pod(key, &mut changes)),
            Message::Nodes(keys) => keys
                .iter()
                .for_each(|key| self.take_node(key, &mut changes)),
            Message::Namespaces(keys) => keys
                .iter()
                .for_each(|key| self.take_namespace(key, &mut changes)),
            Message::Claims(keys) => keys
                .iter()
                .for_each(|key| self.take_claim(key, &mut changes)),
            Message::Volumes(keys) => keys
                .iter()
                .for_each(|key| self.take_volume(key, &mut changes)),
            Message::Classes(keys) => keys
                .iter()
                .for_each(|key| self.take_class(key, &mut changes)),
            Message::Drivers(keys) => keys
                .iter()
                .for_each(|key| self.take_driver(key, &mut changes)),
            Message::DriverNodes(keys) => keys
                .iter()
                .for_each(|key| self.take_driver_node(key, &mut changes)),
            Message::Capacities(keys) => keys
                .iter()
                .for_each(|key| self.take_capacity(key, &mut changes)),
            Message::Budgets(keys) => keys.iter().for_each(|key| self.take_budget(key)),
            Message::DeviceClasses(keys) => {
                self.take_device_classes(&keys);
                self.look_up_classes_again(&mut changes);
            }
            Message::DeviceTaintRules => self.take_taint_rules(),
            Message::ResourceSlices(keys) => self.take_slices(&keys),
            Message::ResourceClaims(keys) => self.take_resource_claims(&keys),
            Message::Allocated {
                pod,
                attempts,
                writes,
            } => self.allocated(pod, attempts, writes, &mut changes),
            Message::Asked { pod, outcome } => self.asked(&pod, outcome, &mut changes),
            Message::Unbound { pod, attempts } => self.unbound(&pod, attempts, &mut changes),
            Message::Responded {
                pod,
                attempts,
                response,
            } => self.responded(&pod, attempts, response, &mut changes),
            Message::Continue => {}
            Message::Reload => self.load(),
            Message::Flush => {
                self.queue.flush(Instant::now());
                self.end_doubts();
                self.reservations
                    .all()
                    .iter()
                    .for_each(|pod| self.sync_volumes(pod, &mut changes));
            }
        }
        self.release(changes);
        self.work();
        Ok(())
    }
}
