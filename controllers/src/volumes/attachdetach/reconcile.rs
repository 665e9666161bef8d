//! One round for a volume's attachments, or for a node's list of them.

use std::collections::{BTreeSet, HashMap};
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

use super::plan;
use crate::framework::{Context, Error, Reconciler};
use crate::objects::storage::CLAIM;
use crate::objects::{Pod, meta, pods};

/// Indexes of attachments.
pub const VOLUME: &str = "volume";
pub const NODE: &str = "node";
/// Between checks of what waits for time to pass.
const AGAIN: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Item {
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
    /// By volume, the attachment that was asked for last, until the cache shows it.
    asked: Mutex<HashMap<String, String>>,
    /// By attachment, since when no pod wants it.
    pub unwanted: Mutex<HashMap<String, Instant>>,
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
        };
        this.pods.synced().await;
        this.nodes.synced().await;
        this.claims.synced().await;
        this.volumes.synced().await;
        this.drivers.synced().await;
        this.attachments.synced().await;
        this
    }

    /// The pods on nodes that need the volume, the oldest first.
    pub fn users(&self, volume: &str) -> Vec<Arc<Pod>> {
        let claim = self.volumes.get("", volume).and_then(|volume| {
            let named = claim_of(&volume)?;
            let claim = self.claims.get(named.namespace.as_deref()?, named.name.as_deref()?)?;
            (claim.metadata.uid == named.uid).then_some(claim)
        });
        let Some(claim) = claim.filter(|claim| volume_name(claim) == Some(volume)) else { return Vec::new() };
        let mut users = self.pods.by_index(CLAIM, &meta::key(&claim.metadata));
        users.retain(|pod| !pods::is_finished(pod) && self.nodes.get("", pods::node_name(pod)).is_some());
        users.sort_by_key(|pod| meta::created(&pod.metadata));
        users
    }

    /// With one that the cache is still to show: overlooking it would attach a disk to two nodes.
    async fn present(&self, volume: &str) -> Result<Vec<Arc<VolumeAttachment>>, Error> {
        let mut present = self.attachments.by_index(VOLUME, volume);
        let asked = self.asked.lock().get(volume).cloned();
        let unseen = match asked.filter(|name| !present.iter().any(|one| meta::name(&one.metadata) == name)) {
            Some(name) => self.client.all::<VolumeAttachment>().find(&name).await?,
            None => None,
        };
        match unseen.filter(|one| one.spec.source.persistent_volume_name.as_deref() == Some(volume)) {
            Some(unseen) => present.push(Arc::new(unseen)),
            None => drop(self.asked.lock().remove(volume)),
        }
        Ok(present)
    }

    async fn settle_volume(&self, name: &str) -> Result<Option<Duration>, Error> {
        let (users, present) = (self.users(name), self.present(name).await?);
        let mut again = None;
        for attachment in present.iter().filter(|one| plan::is_ours(one) && one.metadata.deletion_timestamp.is_none()) {
            if users.iter().any(|pod| pods::node_name(pod) == attachment.spec.node_name) {
                self.unwanted.lock().remove(meta::name(&attachment.metadata));
            } else if !self.detach(attachment).await? {
                again = Some(AGAIN);
            }
        }
        let Some(volume) = self.volumes.get("", name) else { return Ok(again) };
        let needs_none =
            |driver: &str| self.drivers.get("", driver).is_some_and(|it| it.spec.attach_required == Some(false));
        let Some(source) = plan::source(&volume).filter(|source| !needs_none(&source.driver)) else { return Ok(again) };
        let mut holders: BTreeSet<&str> = present.iter().map(|one| one.spec.node_name.as_str()).collect();
        for pod in &users {
            let node = pods::node_name(pod);
            if holders.contains(node) {
                continue;
            }
            if !holders.is_empty() && plan::is_for_one_node(&volume) {
                self.events.warning(&reference(pod.as_ref()), "FailedAttachVolume", taken(name, &users, &holders));
                continue;
            }
            let called = plan::name(&source.driver, &source.volume_handle, node);
            self.asked.lock().insert(name.to_owned(), called.clone());
            let mut attachment = VolumeAttachment::default();
            attachment.metadata.name = Some(called);
            attachment.spec.attacher.clone_from(&source.driver);
            attachment.spec.node_name = node.to_owned();
            attachment.spec.source.persistent_volume_name = Some(name.to_owned());
            match self.client.all::<VolumeAttachment>().create(&attachment).await {
                // It may be of another volume for the same disk, and go with that one's pods.
                Err(error) if error.is_already_exists() => again = Some(AGAIN),
                outcome => drop(outcome?),
            }
            holders.insert(node);
        }
        Ok(again)
    }

    /// False while its node holds on to it.
    async fn detach(&self, attachment: &VolumeAttachment) -> Result<bool, Error> {
        let name = meta::name(&attachment.metadata);
        let unwanted = self.unwanted.lock().entry(name.to_owned()).or_insert_with(Instant::now).elapsed();
        // Not the cache's, which may be from before the agent began to mount.
        let node = self.client.all::<Node>().find(&attachment.spec.node_name).await?;
        if !plan::may_detach(name, node.as_ref(), unwanted) {
            return Ok(false);
        }
        let this_one = DeleteOptions::of_uid(meta::uid(&attachment.metadata));
        self.client.all::<VolumeAttachment>().delete(name, &this_one).await?;
        Ok(true)
    }

    async fn settle_node(&self, name: &str) -> Result<(), Error> {
        let Some(node) = self.nodes.get("", name) else { return Ok(()) };
        let attachments = self.attachments.by_index(NODE, name);
        let attached: BTreeSet<String> = attachments
            .iter()
            .filter(|one| plan::is_attached(one))
            .filter_map(|one| self.volumes.get("", one.spec.source.persistent_volume_name.as_deref()?))
            .filter_map(|volume| plan::source(&volume).map(plan::unique_name))
            .collect();
        let listed = node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten());
        if !listed.map(|volume| &volume.name).eq(&attached) {
            let list: Vec<_> = attached.iter().map(|name| json!({"name": name, "devicePath": ""})).collect();
            self.client
                .all::<Node>()
                .patch_status(name, &Patch::Merge(json!({"status": {"volumesAttached": list}})))
                .await?;
        }
        Ok(())
    }
}

fn taken(volume: &str, users: &[Arc<Pod>], holders: &BTreeSet<&str>) -> String {
    let others = users.iter().filter(|pod| holders.contains(pods::node_name(pod)));
    let others: Vec<&str> = others.map(|pod| meta::name(&pod.metadata)).collect();
    let why = match others.is_empty() {
        true => "exclusively attached to one node and can't be attached to another".to_owned(),
        false => format!("used by pod(s) {}", others.join(", ")),
    };
    format!("Multi-Attach error for volume {volume:?} Volume is already {why}")
}

impl Reconciler for Attachments {
    type Key = Item;

    async fn reconcile(&self, item: &Item) -> Result<Option<Duration>, Error> {
        match item {
            Item::Volume(name) => self.settle_volume(name).await,
            Item::Node(name) => self.settle_node(name).await.map(|()| None),
        }
    }
}
