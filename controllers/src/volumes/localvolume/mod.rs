//! The provisioner of a new cluster: a claim gets a directory on the node where its first pod runs.
//!
//! It does what a provisioner from elsewhere would, by the same annotations, and minds only claims and volumes that name
//! it. The directory itself is the node agent's: made once, and gone before the volume is.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::storage::{capacity, class_of_claim, is_bound, request, volume_name};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, DeleteOptions, Patch, reference};
use keelson_objects::quantity::Quantity;
use keelson_objects::storage::directories::PROVISIONER;
use keelson_objects::storage::{PROVISIONER as ASKED, SELECTED_NODE};
use serde_json::json;

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::meta;
use crate::objects::storage::Item;
use plan::{Rejection, Step};

const WORKERS: usize = 4;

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
    });
    let (claims, volumes) = (provisioner.claims.clone(), provisioner.volumes.clone());
    tokio::join!(claims.synced(), volumes.synced(), provisioner.classes.synced(), provisioner.nodes.synced());
    context.start_workers(ENTRY.name, WORKERS, &queue, provisioner);
    context.spawn_vital(ENTRY.name, follow_own(claims, is_asked, Item::Claim, queue.clone()));
    context.spawn_vital(ENTRY.name, follow_own(volumes, plan::is_ours, Item::Volume, queue));
}

/// The claim waits for a volume, or for more room on the one that it has.
fn is_asked(claim: &PersistentVolumeClaim) -> bool {
    let is_waiting = volume_name(claim).is_none() || wants_more(claim);
    let is_ours = meta::annotation(&claim.metadata, ASKED) == Some(PROVISIONER);
    is_ours && is_waiting && claim.metadata.deletion_timestamp.is_none()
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
}

impl Provisioner {
    async fn provision(&self, claim: &PersistentVolumeClaim) -> Result<(), Error> {
        let class = class_of_claim(claim).and_then(|class| self.classes.get("", class));
        let Some(class) = class.filter(|class| class.provisioner == PROVISIONER) else { return Ok(()) };
        if self.volumes.get("", &plan::name(claim)).is_some() {
            return Ok(());
        }
        let about = reference(claim);
        let volume = match plan::volume(claim, &class, |node| self.nodes.get("", node)) {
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

    async fn keep_up(&self, volume: &PersistentVolume) -> Result<(), Error> {
        let (api, name) = (self.client.all::<PersistentVolume>(), meta::name(&volume.metadata));
        match plan::upkeep(volume) {
            Step::Nothing => Ok(()),
            Step::Delete => {
                // Somebody may have saved it since, by another reclaim policy or claim.
                let resource_version = volume.metadata.resource_version.clone();
                let unchanged =
                    DeleteOptions { resource_version, ..DeleteOptions::of_uid(meta::uid(&volume.metadata)) };
                match api.delete(name, &unchanged).await {
                    Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
                    outcome => Ok(outcome?),
                }
            }
            Step::Finalizers(finalizers) => {
                let metadata = json!({"resourceVersion": volume.metadata.resource_version, "finalizers": finalizers});
                api.patch(name, &Patch::Merge(json!({"metadata": metadata}))).await?;
                Ok(())
            }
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
                    Some(Some(volume)) => self.grow(&claim, &volume).await?,
                    Some(None) => {}
                }
            }
            Item::Volume(key) => {
                if let Some(volume) = self.volumes.get_key(key).filter(|volume| plan::is_ours(volume)) {
                    self.keep_up(&volume).await?;
                }
            }
        }
        Ok(None)
    }
}
