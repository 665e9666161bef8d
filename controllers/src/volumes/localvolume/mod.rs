//! The provisioner of a new cluster: a claim gets a directory on the node where its first pod runs.
//!
//! It does what a provisioner from elsewhere would, by the same annotations, and minds only claims and volumes that name
//! it. The directory itself is the node agent's: made once, and gone before the volume is.

mod keeping;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::storage::{capacity, claim_of, class_of_claim, is_bound, request, volume_name};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, DeleteOptions, Patch, reference};
use keelson_formats::durations;
use keelson_objects::quantity::Quantity;
use keelson_objects::storage::directories::PROVISIONER;
use keelson_objects::storage::kept::{self, KEEP_DELETED, OWNER, UNDELETED_FROM};
use keelson_objects::storage::{PROVISIONER as ASKED, SELECTED_NODE};
use serde_json::json;
use tokio::time::Instant;

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::meta;
use crate::objects::storage::Item;
use plan::{Rejection, Step};

const WORKERS: usize = 4;
/// A volume that has gone back to its claim stays Released until it is bound. It is checked again after this, in case the claim has gone.
const BINDING: Duration = Duration::from_secs(5);

pub const ENTRY: Entry = Entry { name: "local-volume-provisioner-controller", prepare: |_| entry::ready(start) };

async fn start(context: Arc<Context>) {
    let queue = WorkQueue::new();
    let provisioner = Arc::new(Provisioner {
        client: context.client.clone(),
        claims: context.informer(),
        volumes: context.informer(),
        classes: context.informer(),
        nodes: context.informer(),
        events: context.events(PROVISIONER),
        started: Instant::now(),
    });
    let (claims, volumes) = (provisioner.claims.clone(), provisioner.volumes.clone());
    tokio::join!(claims.synced(), volumes.synced(), provisioner.classes.synced(), provisioner.nodes.synced());
    context.start_workers(ENTRY.name, WORKERS, &queue, provisioner);
    context.spawn_vital(ENTRY.name, follow_own(claims, is_asked, Item::Claim, queue.clone()));
    context.spawn_vital(ENTRY.name, follow_own(volumes, plan::is_ours, Item::Volume, queue));
}

/// The claim waits for a volume, for its earlier one, or for more room; or it says how long its volume is kept.
fn is_asked(claim: &PersistentVolumeClaim) -> bool {
    let annotation = |key| meta::annotation(&claim.metadata, key);
    let is_undeleted = annotation(UNDELETED_FROM).is_some() && !is_bound(claim);
    let is_waiting = (volume_name(claim).is_none() || is_undeleted || wants_more(claim))
        && claim.metadata.deletion_timestamp.is_none();
    annotation(ASKED) == Some(PROVISIONER) && (is_waiting || (annotation(KEEP_DELETED).is_some() && is_bound(claim)))
}

fn wants_more(claim: &PersistentVolumeClaim) -> bool {
    let has = claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage")?.0.parse().ok());
    is_bound(claim) && has.is_some_and(|has: Quantity| has < request(claim))
}

/// Queues what concerns this provisioner.
async fn follow_own<K: Cached>(
    informer: Informer<K>,
    concerns: fn(&K) -> bool,
    item: fn(keelson_client::ObjectKey) -> Item,
    queue: WorkQueue<Item>,
) {
    follow::present(&informer, concerns, |object| queue.add(item(object.key()))).await;
}

struct Provisioner {
    client: Client,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<Node>,
    events: EventRecorder,
    started: Instant,
}

impl Provisioner {
    async fn provision(&self, claim: &PersistentVolumeClaim) -> Result<(), Error> {
        let class = class_of_claim(claim).and_then(|class| self.classes.get("", class));
        let Some(class) = class.filter(|class| class.provisioner == PROVISIONER) else { return Ok(()) };
        if self.volumes.get("", &plan::name(claim)).is_some() {
            return Ok(());
        }
        let about = reference(claim);
        let mut volume = match plan::volume(claim, &class, |node| self.nodes.get("", node)) {
            Ok(volume) => volume,
            Err(rejection) => {
                let class = meta::name(&class.metadata);
                let message = format!("failed to provision volume with StorageClass {class:?}: {rejection}");
                self.events.warning(&about, "ProvisioningFailed", message);
                if matches!(rejection, Rejection::Node(_)) {
                    // The scheduler chooses anew.
                    let metadata = json!({"resourceVersion": claim.metadata.resource_version, "annotations": {SELECTED_NODE: null}});
                    let api = self.client.namespaced::<PersistentVolumeClaim>(meta::namespace(&claim.metadata));
                    api.patch(meta::name(&claim.metadata), &Patch::Merge(json!({"metadata": metadata}))).await?;
                }
                return Ok(());
            }
        };
        if let Some(period) = keeping::period(claim, &class) {
            let owner = kept::owner(meta::uid(&self.namespace_of(claim).await?.metadata));
            let annotations = volume.metadata.annotations.get_or_insert_default();
            annotations.extend([(KEEP_DELETED.to_owned(), durations::text(period)), (OWNER.to_owned(), owner)]);
        }
        match self.client.all::<PersistentVolume>().create(&volume).await {
            Err(error) if error.is_already_exists() => Ok(()),
            Err(error) => Err(error.into()),
            Ok(volume) => {
                let message = format!("Successfully provisioned volume {}", meta::name(&volume.metadata));
                self.events.normal(&about, "ProvisioningSucceeded", message);
                Ok(())
            }
        }
    }

    /// A cache could still have an earlier namespace of that name.
    async fn namespace_of(&self, claim: &PersistentVolumeClaim) -> Result<Namespace, Error> {
        Ok(self.client.all::<Namespace>().get(meta::namespace(&claim.metadata)).await?)
    }

    /// Gives a volume the size and the period that its claim asks for.
    async fn adapt(&self, claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Result<(), Error> {
        let present = kept::period_in(&volume.metadata.annotations).unwrap_or_default();
        if let Some(shorter) = kept::period_in(&claim.metadata.annotations).filter(|asked| *asked < present) {
            let metadata = json!({"uid": volume.metadata.uid, "annotations": {KEEP_DELETED: durations::text(shorter)}});
            self.client
                .all::<PersistentVolume>()
                .patch(meta::name(&volume.metadata), &Patch::Merge(json!({"metadata": metadata})))
                .await?;
        }
        if wants_more(claim) { self.grow(claim, volume).await } else { Ok(()) }
    }

    /// A directory takes what the disk has: only the numbers change.
    async fn grow(&self, claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Result<(), Error> {
        let size = json!({"storage": request(claim).to_string()});
        if capacity(volume) < request(claim) {
            let metadata = json!({"resourceVersion": volume.metadata.resource_version});
            let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"capacity": size}}));
            self.client.all::<PersistentVolume>().patch(meta::name(&volume.metadata), &patch).await?;
        }
        let metadata = json!({"resourceVersion": claim.metadata.resource_version});
        let patch = Patch::Merge(json!({"metadata": metadata, "status": {"capacity": size}}));
        let api = self.client.namespaced::<PersistentVolumeClaim>(meta::namespace(&claim.metadata));
        api.patch_status(meta::name(&claim.metadata), &patch).await?;
        Ok(())
    }

    /// Returns when the volume has to be checked again.
    async fn keep_up(&self, volume: &PersistentVolume) -> Result<Option<Duration>, Error> {
        match plan::upkeep(volume) {
            Step::Nothing => Ok(None),
            Step::Reclaim => self.reclaim(volume).await,
            Step::Finalizers(finalizers) => {
                let metadata = json!({"resourceVersion": volume.metadata.resource_version, "finalizers": finalizers});
                self.client
                    .all::<PersistentVolume>()
                    .patch(meta::name(&volume.metadata), &Patch::Merge(json!({"metadata": metadata})))
                    .await?;
                Ok(None)
            }
        }
    }

    /// Gives a released volume back to its undeleted claim, or deletes it when its period is over.
    async fn reclaim(&self, volume: &PersistentVolume) -> Result<Option<Duration>, Error> {
        let (api, name) = (self.client.all::<PersistentVolume>(), meta::name(&volume.metadata));
        // Somebody may have saved it since, by another reclaim policy or claim.
        let resource_version = volume.metadata.resource_version.clone();
        let left = keeping::time_left(volume, Timestamp::now(), self.started.elapsed());
        let claim = claim_of(volume).and_then(|it| self.claims.get(it.namespace.as_deref()?, it.name.as_deref()?));
        if let Some(claim) = claim.filter(|claim| volume_name(claim) == Some(name)) {
            if keeping::belongs_to(volume, &claim) {
                return Ok(Some(BINDING));
            }
            let namespace = self.namespace_of(&claim).await?;
            if keeping::goes_back_to(volume, &claim, &namespace) {
                let owner = kept::owner(meta::uid(&namespace.metadata));
                let metadata = json!({"resourceVersion": resource_version, "annotations": {OWNER: owner}});
                api.patch(name, &Patch::Merge(json!({"metadata": metadata, "spec": {"claimRef": reference(&*claim)}})))
                    .await?;
                return Ok(None);
            }
        }
        if !left.is_zero() {
            return Ok(Some(left));
        }
        let unchanged = DeleteOptions { resource_version, ..DeleteOptions::of_uid(meta::uid(&volume.metadata)) };
        match api.delete(name, &unchanged).await {
            Err(error) if !error.is_not_found() && !error.is_conflict() => Err(error.into()),
            _ => Ok(None),
        }
    }
}

impl Reconciler for Provisioner {
    type Key = Item;

    async fn reconcile(&self, item: &Item) -> Result<Option<Duration>, Error> {
        match item {
            Item::Claim(key) => {
                let Some(claim) = self.claims.get_key(key).filter(|claim| is_asked(claim)) else { return Ok(None) };
                match volume_name(&claim).map(|volume| self.volumes.get("", volume)) {
                    None => self.provision(&claim).await?,
                    Some(Some(volume)) if keeping::belongs_to(&volume, &claim) => self.adapt(&claim, &volume).await?,
                    Some(Some(volume)) if plan::is_ours(&volume) => return self.keep_up(&volume).await,
                    Some(_) => {}
                }
            }
            Item::Volume(key) => {
                if let Some(volume) = self.volumes.get_key(key).filter(|volume| plan::is_ours(volume)) {
                    return self.keep_up(&volume).await;
                }
            }
        }
        Ok(None)
    }
}
