//! One round for a volume's attachments, or for a node's list of them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment};
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::storage::{claim_of, volume_name};
use keelson_client::{Client, DeleteOptions, Patch, reference};
use parking_lot::Mutex;
use serde_json::json;

use super::plan::{self, Usage};
use crate::framework::{Context, Error, Reconciler};
use crate::objects::storage::{CLAIM, DISK, disk_key};
use crate::objects::{Pod, meta, pods};

/// Indexes of attachments.
pub const VOLUME: &str = "volume";
pub const NODE: &str = "node";
/// Between checks of what waits for time to pass.
const AGAIN: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Item {
    /// Attaches a disk. One worker does that for all of its PersistentVolumes, or two could choose
    /// different nodes.
    Disk(String),
    /// Detaches what was attached for a PersistentVolume, which may be gone.
    Volume(String),
    Node(String),
}

impl fmt::Display for Item {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, formatter)
    }
}

pub struct Attachments {
    client: Client,
    pub events: EventRecorder,
    pub pods: Informer<Pod>,
    pub nodes: Informer<Node>,
    pub claims: Informer<PersistentVolumeClaim>,
    pub volumes: Informer<PersistentVolume>,
    pub drivers: Informer<CSIDriver>,
    pub attachments: Informer<VolumeAttachment>,
    /// The VolumeAttachment that was requested last for each disk, until the cache shows it.
    asked: Mutex<HashMap<String, String>>,
    /// The time since which no pod needs a VolumeAttachment, keyed by its name.
    unwanted: Mutex<HashMap<String, Instant>>,
    /// The attachments that were not in use when their Node was deleted.
    pub left_free: Mutex<HashSet<String>>,
}

impl Attachments {
    pub async fn synced(context: &Context) -> Attachments {
        let this = Attachments {
            client: context.client.clone(),
            events: context.events("attachdetach-controller"),
            pods: context.informer(),
            nodes: context.informer(),
            claims: context.informer(),
            volumes: context.informer(),
            drivers: context.informer(),
            attachments: context.informer(),
            asked: Mutex::default(),
            unwanted: Mutex::default(),
            left_free: Mutex::default(),
        };
        this.pods.synced().await;
        this.nodes.synced().await;
        this.claims.synced().await;
        this.volumes.synced().await;
        this.drivers.synced().await;
        this.attachments.synced().await;
        this
    }

    /// The pods on nodes that need the volume.
    pub fn users(&self, volume: &str) -> Vec<Arc<Pod>> {
        let claim = self.volumes.get("", volume).and_then(|volume| {
            let named = claim_of(&volume)?;
            let claim = self
                .claims
                .get(named.namespace.as_deref()?, named.name.as_deref()?)?;
            (claim.metadata.uid == named.uid).then_some(claim)
        });
        let Some(claim) = claim.filter(|claim| volume_name(claim) == Some(volume)) else {
            return Vec::new();
        };
        let mut users = self.pods.by_index(CLAIM, &meta::key(&claim.metadata));
        users.retain(|pod| {
            !pods::is_finished(pod) && self.nodes.get("", pods::node_name(pod)).is_some()
        });
        users
    }

    /// The pods that need a disk, the oldest first, each with the PersistentVolume by which it
    /// does.
    fn users_of_disk(&self, disk: &str) -> Vec<(Arc<Pod>, Arc<PersistentVolume>)> {
        let mut users = Vec::new();
        for volume in self.volumes.by_index(DISK, disk) {
            users.extend(
                self.users(meta::name(&volume.metadata))
                    .into_iter()
                    .map(|pod| (pod, volume.clone())),
            );
        }
        users.sort_by_key(|(pod, _)| meta::created(&pod.metadata));
        users
    }

    fn volume_of(&self, attachment: &VolumeAttachment) -> Option<Arc<PersistentVolume>> {
        self.volumes.get(
            "",
            attachment.spec.source.persistent_volume_name.as_deref()?,
        )
    }

    /// Drops what was noted of an attachment while no pod wanted it.
    pub fn forget(&self, attachment: &VolumeAttachment) {
        self.unwanted
            .lock()
            .remove(meta::name(&attachment.metadata));
        self.left_free
            .lock()
            .remove(meta::name(&attachment.metadata));
    }

    /// The attachment that the cache is still to show: overlooking it would attach a disk to two
    /// nodes.
    async fn unseen(&self, disk: &str) -> Result<Option<Arc<VolumeAttachment>>, Error> {
        let asked = self.asked.lock().get(disk).cloned();
        let unseen = match asked.filter(|name| self.attachments.get("", name).is_none()) {
            Some(name) => self.client.all::<VolumeAttachment>().find(&name).await?,
            None => None,
        };
        if unseen.is_none() {
            self.asked.lock().remove(disk);
        }
        Ok(unseen.map(Arc::new))
    }

    async fn settle_disk(&self, disk: &str) -> Result<Option<Duration>, Error> {
        let (unseen, users) = (self.unseen(disk).await?, self.users_of_disk(disk));
        let needs_none = |driver: &str| {
            self.drivers
                .get("", driver)
                .is_some_and(|it| it.spec.attach_required == Some(false))
        };
        let source = users.first().and_then(|(_, volume)| plan::source(volume));
        let Some(source) = source.filter(|source| !needs_none(&source.driver)) else {
            return Ok(None);
        };
        let volumes = self.volumes.by_index(DISK, disk);
        let named = volumes.iter().flat_map(|volume| {
            self.attachments
                .by_index(VOLUME, meta::name(&volume.metadata))
        });
        let mut present: Vec<_> = named.chain(unseen).collect();
        if users.iter().all(|(pod, _)| {
            present
                .iter()
                .any(|one| one.spec.node_name == pods::node_name(pod))
        }) {
            return Ok(None);
        }
        // No index leads to an attachment that has outlived its PersistentVolume, and its end does
        // not queue this disk.
        let is_orphan =
            |one: &&Arc<VolumeAttachment>| plan::is_of(one, disk) && !present.contains(one);
        let orphans: Vec<_> = self
            .attachments
            .store()
            .values()
            .filter(is_orphan)
            .cloned()
            .collect();
        let mut again = (!orphans.is_empty()).then_some(AGAIN);
        present.extend(orphans);

        let mut holders: BTreeSet<&str> = present
            .iter()
            .map(|one| one.spec.node_name.as_str())
            .collect();
        let mut is_exclusive = present.iter().any(|one| {
            self.volume_of(one)
                .is_none_or(|volume| plan::is_for_one_node(&volume))
        });
        for (pod, volume) in &users {
            let (node, name) = (pods::node_name(pod), meta::name(&volume.metadata));
            if holders.contains(node) {
                continue;
            }
            if !holders.is_empty() && (is_exclusive || plan::is_for_one_node(volume)) {
                let others = users.iter().map(|(other, _)| other.as_ref());
                let others = others.filter(|other| holders.contains(pods::node_name(other)));
                self.events.warning(
                    &reference(pod.as_ref()),
                    "FailedAttachVolume",
                    taken(name, pod, others),
                );
                continue;
            }
            let called = plan::name(&source.driver, &source.volume_handle, node);
            self.asked.lock().insert(disk.to_owned(), called.clone());
            let mut attachment = VolumeAttachment::default();
            attachment.metadata.name = Some(called);
            attachment.spec.attacher.clone_from(&source.driver);
            attachment.spec.node_name = node.to_owned();
            attachment.spec.source.persistent_volume_name = Some(name.to_owned());
            match self
                .client
                .all::<VolumeAttachment>()
                .create(&attachment)
                .await
            {
                Err(error) if error.is_already_exists() => again = Some(AGAIN),
                outcome => drop(outcome?),
            }
            holders.insert(node);
            is_exclusive |= plan::is_for_one_node(volume);
        }
        Ok(again)
    }

    async fn settle_volume(&self, name: &str) -> Result<Option<Duration>, Error> {
        let disk = self
            .volumes
            .get("", name)
            .and_then(|volume| disk_key(&volume))
            .unwrap_or_default();
        let (users, present) = (
            self.users_of_disk(&disk),
            self.attachments.by_index(VOLUME, name),
        );
        let mut again = None;
        for attachment in present
            .iter()
            .filter(|one| plan::is_ours(one) && one.metadata.deletion_timestamp.is_none())
        {
            let has_user = users
                .iter()
                .any(|(pod, _)| pods::node_name(pod) == attachment.spec.node_name);
            if has_user && plan::is_of(attachment, &disk) {
                self.forget(attachment);
            } else if !self.detach(attachment).await? {
                again = Some(AGAIN);
            }
        }
        Ok(again)
    }

    /// False while its node holds on to it.
    async fn detach(&self, attachment: &VolumeAttachment) -> Result<bool, Error> {
        let name = meta::name(&attachment.metadata);
        let unwanted = self
            .unwanted
            .lock()
            .entry(name.to_owned())
            .or_insert_with(Instant::now)
            .elapsed();
        // Not the cache's, which may be from before the agent began to mount.
        let node = self
            .client
            .all::<Node>()
            .find(&attachment.spec.node_name)
            .await?;
        let was_left_free = node.is_none() && self.left_free.lock().contains(name);
        if !was_left_free && !Usage::of(attachment, node.as_ref()).allows_detach(unwanted) {
            return Ok(false);
        }
        let this_one = DeleteOptions::of_uid(meta::uid(&attachment.metadata));
        self.client
            .all::<VolumeAttachment>()
            .delete(name, &this_one)
            .await?;
        Ok(true)
    }

    async fn settle_node(&self, name: &str) -> Result<(), Error> {
        let Some(node) = self.nodes.get("", name) else {
            return Ok(());
        };
        let attachments = self.attachments.by_index(NODE, name);
        let attached: BTreeSet<String> = attachments
            .iter()
            .filter(|one| plan::is_attached(one))
            .filter_map(|one| self.volume_of(one))
            .filter_map(|volume| disk_key(&volume))
            .collect();
        let listed = node
            .status
            .iter()
            .flat_map(|status| status.volumes_attached.iter().flatten());
        if !listed.map(|volume| &volume.name).eq(&attached) {
            let list: Vec<_> = attached
                .iter()
                .map(|name| json!({"name": name, "devicePath": ""}))
                .collect();
            self.client
                .all::<Node>()
                .patch_status(
                    name,
                    &Patch::Merge(json!({"status": {"volumesAttached": list}})),
                )
                .await?;
        }
        Ok(())
    }
}

/// Upstream's message, which names no pod of another namespace.
fn taken<'a>(volume: &str, pod: &Pod, others: impl Iterator<Item = &'a Pod>) -> String {
    let (own, foreign): (Vec<_>, Vec<_>) =
        others.partition(|other| other.metadata.namespace == pod.metadata.namespace);
    let names = own
        .iter()
        .map(|other| meta::name(&other.metadata))
        .collect::<Vec<_>>()
        .join(", ");
    let why = match (own.len(), foreign.len()) {
        (0, 0) => "exclusively attached to one node and can't be attached to another".to_owned(),
        (_, 0) => format!("used by pod(s) {names}"),
        (0, count) => format!("used by {count} pod(s) in different namespaces"),
        (_, count) => format!("used by pod(s) {names} and {count} pod(s) in different namespaces"),
    };
    format!("Multi-Attach error for volume {volume:?} Volume is already {why}")
}

impl Reconciler for Attachments {
    type Key = Item;

    async fn reconcile(&self, item: &Item) -> Result<Option<Duration>, Error> {
        match item {
            Item::Disk(disk) => self.settle_disk(disk).await,
            Item::Volume(name) => self.settle_volume(name).await,
            Item::Node(name) => self.settle_node(name).await.map(|()| None),
        }
    }
}
