//! The provisioner of a new cluster: a claim gets a directory or an image on the node that the
//! scheduler chooses.
//!
//! It works like an external provisioner, by the same annotations, and handles only claims and
//! volumes that name it. The node agent creates the data once, and removes it before the
//! PersistentVolume is gone.

mod aliases;
mod images;
mod keeping;
mod plan;
mod provisioning;

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::image_mode;
use keelson_client::storage::{capacity, claim_of, class_of_claim, is_bound, request, volume_name};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, DeleteOptions, Patch, reference};
use keelson_formats::durations;
use keelson_volumes::storage::directories::PROVISIONER;
use keelson_volumes::storage::kept::{KEEP_DELETED, OWNER, UNDELETED_FROM};
use keelson_volumes::storage::{kept, sized};
use plan::Step;
use serde_json::json;
use tokio::time::Instant;

use super::origins::is_being_cloned;
use super::writes::{Write, Writer};
use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::meta;
use crate::objects::storage::{Item, WAITING, belongs_to, is_local};

const WORKERS: usize = 4;
/// A volume that has gone back to its claim stays Released until it is bound. It is checked again
/// after this, in case the claim has gone.
const BINDING: Duration = Duration::from_secs(5);
/// A released volume that is being cloned is checked again after this.
const CLONING: Duration = Duration::from_secs(5);

pub const ENTRY: Entry = Entry {
    name: "local-volume-provisioner-controller",
    prepare: |_| entry::ready(start),
};

async fn start(context: Arc<Context>) {
    let queue = WorkQueue::new();
    let provisioner = Arc::new(Provisioner {
        client: context.client.clone(),
        claims: context.informer(),
        volumes: context.informer(),
        classes: context.informer(),
        nodes: context.informer(),
        events: context.events(PROVISIONER),
        writer: Writer::new(&context, sized::PROVISIONER),
        started: Instant::now(),
    });
    let (claims, volumes) = (provisioner.claims.clone(), provisioner.volumes.clone());
    tokio::join!(
        claims.synced(),
        volumes.synced(),
        provisioner.classes.synced(),
        provisioner.nodes.synced()
    );
    let classes = provisioner.classes.clone();
    context.start_workers(ENTRY.name, WORKERS, &queue, provisioner);
    context.spawn_vital(ENTRY.name, async move {
        let queue_claim = |claim: &PersistentVolumeClaim| queue.add(Item::Claim(claim.key()));
        let queue_waiting = |class: &StorageClass| {
            for name in aliases::names(class).chain([meta::name(&class.metadata)]) {
                claims
                    .by_index(WAITING, name)
                    .iter()
                    .for_each(|claim| queue_claim(claim));
            }
        };
        let queue_volume = |volume: &PersistentVolume| {
            queue.add(Item::Volume(volume.key()));
            named_claim(&claims, volume)
                .iter()
                .for_each(|claim| queue_claim(claim));
        };
        // Only its class or its volume tells whether a claim is ours, so all claims are queued.
        tokio::join!(
            follow::present(&claims, |_| true, queue_claim),
            follow::present(
                &classes,
                |class| class.provisioner == sized::PROVISIONER
                    || aliases::names(class).next().is_some(),
                queue_waiting
            ),
            follow::present(&volumes, is_local, queue_volume),
        );
    });
}

/// Returns the claim that has the name in the volume's `claimRef`, whatever its UID is.
fn named_claim(
    claims: &Informer<PersistentVolumeClaim>,
    volume: &PersistentVolume,
) -> Option<Arc<PersistentVolumeClaim>> {
    claim_of(volume).and_then(|it| claims.get(it.namespace.as_deref()?, it.name.as_deref()?))
}

fn wants_more(claim: &PersistentVolumeClaim) -> bool {
    is_bound(claim) && plan::granted(claim).is_some_and(|has| has < request(claim))
}

struct Provisioner {
    client: Client,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<Node>,
    events: EventRecorder,
    writer: Writer,
    started: Instant,
}

impl Provisioner {
    fn class_of(&self, claim: &PersistentVolumeClaim) -> Option<Arc<StorageClass>> {
        self.classes.get("", class_of_claim(claim)?)
    }

    /// Reads the claim's Namespace from the API server, because a cache could still have an earlier
    /// namespace of that name.
    async fn namespace_of(&self, claim: &PersistentVolumeClaim) -> Result<Namespace, Error> {
        Ok(self
            .client
            .all::<Namespace>()
            .get(meta::namespace(&claim.metadata))
            .await?)
    }

    /// Gives a volume the size and the period that its claim asks for.
    async fn adapt(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
    ) -> Result<(), Error> {
        let Some(present) = kept::period_in(&volume.metadata.annotations) else {
            return self.start_keeping(claim, volume).await;
        };
        if let Some(shorter) =
            kept::period_in(&claim.metadata.annotations).filter(|asked| *asked < present)
        {
            let metadata = json!({"uid": volume.metadata.uid, "annotations": {KEEP_DELETED: durations::text(shorter)}});
            self.client
                .all::<PersistentVolume>()
                .patch(
                    meta::name(&volume.metadata),
                    &Patch::Merge(json!({"metadata": metadata})),
                )
                .await?;
        }
        match image_mode(volume) {
            Some(_) => self.adapt_image(claim, volume).await,
            None if wants_more(claim) => self.grow(claim, volume).await,
            None => Ok(()),
        }
    }

    /// Gives a volume that names no period the one that a new volume would get.
    async fn start_keeping(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
    ) -> Result<(), Error> {
        let period = durations::text(keeping::period(claim, self.class_of(claim).as_deref()));
        let owner = kept::owner(meta::uid(&self.namespace_of(claim).await?.metadata));
        let annotations = json!({KEEP_DELETED: period, OWNER: owner});
        let metadata = json!({"resourceVersion": volume.metadata.resource_version, "annotations": annotations});
        let patch = Patch::Merge(json!({"metadata": metadata}));
        self.client
            .all::<PersistentVolume>()
            .patch(meta::name(&volume.metadata), &patch)
            .await?;
        Ok(())
    }

    async fn adapt_image(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
    ) -> Result<(), Error> {
        if let Some(write) = images::resize(claim, volume, Timestamp::now()) {
            return Ok(self.writer.apply(write).await?);
        }
        let provisioner = self.class_of(claim).map(|class| class.provisioner.clone());
        let Some(write) = images::reclassify(claim, volume, provisioner.as_deref()) else {
            return Ok(());
        };
        let outcome = self.writer.apply(write).await;
        // A ResourceQuota for the new class may have no room for the claim.
        if let Some(error) = outcome.as_ref().err().filter(|error| error.is_forbidden()) {
            let message =
                format!("The volume is converted, but its claim cannot get the new class: {error}");
            self.writer
                .apply(Write::warn(claim, "VolumeOperationWaits", message))
                .await?;
        }
        Ok(outcome?)
    }

    /// Grows a directory volume. A directory can use the whole disk anyway, so only the capacities
    /// in the objects change.
    async fn grow(
        &self,
        claim: &PersistentVolumeClaim,
        volume: &PersistentVolume,
    ) -> Result<(), Error> {
        let size = json!({"storage": request(claim).to_string()});
        if capacity(volume) < request(claim) {
            let metadata = json!({"resourceVersion": volume.metadata.resource_version});
            let patch = Patch::Merge(json!({"metadata": metadata, "spec": {"capacity": size}}));
            self.client
                .all::<PersistentVolume>()
                .patch(meta::name(&volume.metadata), &patch)
                .await?;
        }
        let metadata = json!({"resourceVersion": claim.metadata.resource_version});
        let patch = Patch::Merge(
            json!({"metadata": metadata, "status": {"capacity": size, "allocatedResources": size}}),
        );
        let api = self
            .client
            .namespaced::<PersistentVolumeClaim>(meta::namespace(&claim.metadata));
        api.patch_status(meta::name(&claim.metadata), &patch)
            .await?;
        Ok(())
    }

    /// Follows the agent's report, maintains the finalizer, and reclaims a released volume. Returns
    /// when the volume has to be checked again.
    async fn keep_up(&self, volume: &PersistentVolume) -> Result<Option<Duration>, Error> {
        if let Some(write) = images::follow_report(volume) {
            self.writer.apply(write).await?;
            return Ok(None);
        }
        match plan::upkeep(volume) {
            Step::Nothing => Ok(None),
            Step::Reclaim => self.reclaim(volume).await,
            Step::Finalizers(finalizers) => {
                let metadata = json!({"resourceVersion": volume.metadata.resource_version, "finalizers": finalizers});
                self.client
                    .all::<PersistentVolume>()
                    .patch(
                        meta::name(&volume.metadata),
                        &Patch::Merge(json!({"metadata": metadata})),
                    )
                    .await?;
                Ok(None)
            }
        }
    }

    /// Gives a released volume back to its undeleted claim, or deletes it when its period is over.
    async fn reclaim(&self, volume: &PersistentVolume) -> Result<Option<Duration>, Error> {
        let (api, name) = (
            self.client.all::<PersistentVolume>(),
            meta::name(&volume.metadata),
        );
        // The writes are conditional, because somebody may have saved the volume since, by another
        // reclaim policy or claim.
        let resource_version = volume.metadata.resource_version.clone();
        let left = keeping::time_left(volume, Timestamp::now(), self.started.elapsed());
        let claim = named_claim(&self.claims, volume);
        if let Some(claim) = claim.filter(|claim| volume_name(claim) == Some(name)) {
            if belongs_to(volume, &claim) {
                return Ok(Some(BINDING));
            }
            let namespace = self.namespace_of(&claim).await?;
            if keeping::goes_back_to(volume, &claim, &namespace) {
                let owner = kept::owner(meta::uid(&namespace.metadata));
                let metadata =
                    json!({"resourceVersion": resource_version, "annotations": {OWNER: owner}});
                api.patch(
                    name,
                    &Patch::Merge(
                        json!({"metadata": metadata, "spec": {"claimRef": reference(&*claim)}}),
                    ),
                )
                .await?;
                return Ok(None);
            }
        }
        if !left.is_zero() {
            return Ok(Some(left));
        }
        if is_being_cloned(&self.volumes, name) {
            return Ok(Some(CLONING));
        }
        let unchanged = DeleteOptions {
            resource_version,
            ..DeleteOptions::of_uid(meta::uid(&volume.metadata))
        };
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
                let Some(claim) = self.claims.get_key(key) else {
                    return Ok(None);
                };
                let is_undeleted = meta::annotation(&claim.metadata, UNDELETED_FROM).is_some()
                    && claim.metadata.deletion_timestamp.is_none();
                match volume_name(&claim).map(|volume| {
                    self.volumes
                        .get("", volume)
                        .filter(|volume| is_local(volume))
                }) {
                    None => return self.provision(&claim).await,
                    Some(Some(volume)) if belongs_to(&volume, &claim) => {
                        self.adapt(&claim, &volume).await?
                    }
                    Some(Some(volume)) if is_undeleted => return self.keep_up(&volume).await,
                    Some(_) => {}
                }
            }
            Item::Volume(key) => {
                if let Some(volume) = self.volumes.get_key(key).filter(|volume| is_local(volume)) {
                    return self.keep_up(&volume).await;
                }
            }
        }
        Ok(None)
    }
}
