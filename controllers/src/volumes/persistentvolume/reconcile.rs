//! One round for one claim or volume: read, plan, write.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::storage::{
    best_match, claim_of, class_of_claim, default_class, volume_name, waits_for_consumer,
};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, Object, reference};
use keelson_volumes::storage::BIND_COMPLETED;

use super::claims::{self, Search};
use super::{volumes, writes};
use crate::framework::{Context, Error, Reconciler, patching};
use crate::objects::storage::{CLAIM, FREE, Item, Notice};
use crate::objects::{Pod, meta, pods};

/// What a claim waits for is said again this often, for events do not last.
const REMINDER: Duration = Duration::from_secs(300);

pub struct Binder {
    client: Client,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    pods: Informer<Pod>,
    events: EventRecorder,
    queue: WorkQueue<Item>,
}

impl Binder {
    pub fn new(context: &Context, queue: &WorkQueue<Item>) -> Self {
        Self {
            client: context.client.clone(),
            claims: context.informer(),
            volumes: context.informer(),
            classes: context.informer(),
            pods: context.informer(),
            events: context.events("persistentvolume-controller"),
            queue: queue.clone(),
        }
    }

    fn tell<K: Object>(&self, about: &K, notice: &Notice) {
        notice.record(&self.events, &reference(about));
    }

    async fn sync_claim(&self, claim: &PersistentVolumeClaim) -> Result<Option<Duration>, Error> {
        let named = volume_name(claim).and_then(|name| self.volumes.get("", name));
        let step = if meta::annotation(&claim.metadata, BIND_COMPLETED).is_some() {
            claims::keep(claim, named.as_ref())
        } else if volume_name(claim).is_some() {
            claims::take(claim, named.as_ref())
        } else {
            self.seek(claim)
        };
        match step {
            claims::Step::Bind(volume) => {
                self.bind(&volume, claim).await?;
                if let Some(notice) = claims::awaited_growth(claim, &volume) {
                    self.tell(claim, &notice);
                    return Ok(Some(REMINDER));
                }
            }
            claims::Step::Classify(class) => {
                let api = self
                    .client
                    .namespaced::<PersistentVolumeClaim>(meta::namespace(&claim.metadata));
                api.patch(meta::name(&claim.metadata), &writes::class(claim, &class))
                    .await?;
            }
            claims::Step::Provision(provisioner) => self.ask(claim, &provisioner).await?,
            claims::Step::Lose(notice) => {
                if self.write_status(claim, "Lost", None).await? {
                    self.tell(claim, &notice);
                }
            }
            claims::Step::Wait(notice) => {
                self.write_status(claim, "Pending", None).await?;
                if let Some(notice) = notice {
                    self.tell(claim, &notice);
                    return Ok(Some(REMINDER));
                }
            }
        }
        Ok(None)
    }

    fn seek(&self, claim: &PersistentVolumeClaim) -> claims::Step {
        let name = class_of_claim(claim);
        let class = name.and_then(|name| self.classes.get("", name));
        // The scheduler chooses among free volumes where it has a say.
        let is_late = class.as_deref().is_some_and(waits_for_consumer);
        let key = meta::key(&claim.metadata);
        let volumes = self.volumes.store();
        let candidates = volumes
            .by_index(CLAIM, &key)
            .chain(volumes.by_index(FREE, name.unwrap_or_default()));
        let found = best_match(claim, candidates, |_| !is_late).cloned();
        let classes = self.classes.store();
        let default =
            default_class(classes.values()).and_then(|class| class.metadata.name.as_deref());
        let users = self.pods.by_index(CLAIM, &key);
        let mut waiting_pods: Vec<String> = users
            .iter()
            .filter(|pod| !pods::is_finished(pod) && pods::node_name(pod).is_empty())
            .map(|pod| meta::name(&pod.metadata).to_owned())
            .collect();
        waiting_pods.sort();
        let class = class.as_deref();
        claims::seek(&Search {
            claim,
            class,
            default_class: default,
            found,
            waiting_pods: &waiting_pods,
        })
    }

    /// Each write depends on the state that the decision saw, so two claims never get one volume.
    async fn bind(
        &self,
        volume: &Arc<PersistentVolume>,
        claim: &PersistentVolumeClaim,
    ) -> Result<(), Error> {
        let volumes = self.client.all::<PersistentVolume>();
        let claims = self
            .client
            .namespaced::<PersistentVolumeClaim>(meta::namespace(&claim.metadata));
        let mut volume = volume.as_ref().clone();
        let mut claim = claim.clone();
        let (of_volume, of_claim) = (
            meta::name(&volume.metadata).to_owned(),
            meta::name(&claim.metadata).to_owned(),
        );
        if let Some(patch) = writes::of_volume(&volume, &claim) {
            volume = volumes.patch(&of_volume, &patch).await?;
        }
        if let Some(patch) = writes::phase(&volume, "Bound", "") {
            volume = volumes.patch_status(&of_volume, &patch).await?;
        }
        if let Some(patch) = writes::of_claim(&claim, &volume) {
            claim = claims.patch(&of_claim, &patch).await?;
            tracing::info!(claim = %meta::key(&claim.metadata), volume = of_volume, "bound");
        }
        self.write_status(&claim, "Bound", Some(&volume))
            .await
            .map(drop)
    }

    async fn ask(&self, claim: &PersistentVolumeClaim, provisioner: &str) -> Result<(), Error> {
        if let Some(patch) = writes::provisioner(claim, provisioner) {
            let api = self
                .client
                .namespaced::<PersistentVolumeClaim>(meta::namespace(&claim.metadata));
            api.patch(meta::name(&claim.metadata), &patch).await?;
        }
        let message = format!(
            "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the system administrator. If volume creation is delayed, please verify that the provisioner is running and correctly registered."
        );
        self.tell(claim, &Notice::normal("ExternalProvisioning", message));
        Ok(())
    }

    /// True if the phase is another than before.
    async fn write_status(
        &self,
        claim: &PersistentVolumeClaim,
        phase: &str,
        volume: Option<&PersistentVolume>,
    ) -> Result<bool, Error> {
        let (before, after) = (claim.status.as_ref(), writes::status(claim, phase, volume));
        patching::write_status(&self.client, claim, before, &after).await?;
        Ok(before != Some(&after)
            && before.and_then(|before| before.phase.as_deref()) != Some(phase))
    }

    /// The claim that the volume names. The caches follow the API server at their own pace, and
    /// what is not there is perhaps not there yet: the volume's content depends on the response.
    async fn claim_of(
        &self,
        volume: &PersistentVolume,
    ) -> Result<Option<Arc<PersistentVolumeClaim>>, Error> {
        let Some(named) = claim_of(volume) else {
            return Ok(None);
        };
        let namespace = named.namespace.as_deref().unwrap_or_default();
        let name = named.name.as_deref().unwrap_or_default();
        let is_it = |claim: &Arc<PersistentVolumeClaim>| claim.metadata.uid == named.uid;
        let cached = self.claims.get(namespace, name).filter(is_it);
        if cached.is_some() || matches!(volumes::phase(volume), "Released" | "Failed") {
            return Ok(cached);
        }
        let live = self
            .client
            .namespaced::<PersistentVolumeClaim>(namespace)
            .find(name)
            .await?;
        Ok(live.map(Arc::new).filter(is_it))
    }

    async fn sync_volume(&self, volume: &PersistentVolume) -> Result<(), Error> {
        let claim = if volumes::is_taken(volume) {
            self.claim_of(volume).await?
        } else {
            None
        };
        match volumes::plan(volume, claim.as_deref()) {
            volumes::Step::Offer => self.write_phase(volume, "Available").await,
            volumes::Step::Confirm => self.write_phase(volume, "Bound").await,
            volumes::Step::AskClaim => {
                claim
                    .iter()
                    .for_each(|claim| self.queue.add(Item::Claim(claim.key())));
                Ok(())
            }
            volumes::Step::Refuse => {
                let (name, claim) = (
                    meta::name(&volume.metadata),
                    claim.as_deref().cloned().unwrap_or_default(),
                );
                let asked = meta::name(&claim.metadata);
                let message = format!(
                    "Cannot bind PersistentVolume to requested PersistentVolumeClaim {asked:?} due to incompatible volumeMode."
                );
                self.tell(volume, &Notice::warning("VolumeMismatch", message));
                let message = format!(
                    "Cannot bind PersistentVolume {name:?} to requested PersistentVolumeClaim due to incompatible volumeMode."
                );
                self.tell(&claim, &Notice::warning("VolumeMismatch", message));
                Ok(())
            }
            volumes::Step::Release => self.release(volume).await,
            volumes::Step::Unbind => {
                let api = self.client.all::<PersistentVolume>();
                let volume = api
                    .patch(meta::name(&volume.metadata), &writes::release(volume))
                    .await?;
                self.write_phase(&volume, "Available").await
            }
        }
    }

    async fn write_phase(&self, volume: &PersistentVolume, phase: &str) -> Result<(), Error> {
        if let Some(patch) = writes::phase(volume, phase, "") {
            self.client
                .all::<PersistentVolume>()
                .patch_status(meta::name(&volume.metadata), &patch)
                .await?;
        }
        Ok(())
    }

    async fn release(&self, volume: &PersistentVolume) -> Result<(), Error> {
        if volumes::phase(volume) == "Failed" {
            return Ok(());
        }
        let Some(failure) = volumes::failure_to_reclaim(volume) else {
            return self.write_phase(volume, "Released").await;
        };
        if let Some(patch) = writes::phase(volume, "Failed", &failure.message) {
            self.client
                .all::<PersistentVolume>()
                .patch_status(meta::name(&volume.metadata), &patch)
                .await?;
            self.tell(volume, &failure);
        }
        Ok(())
    }
}

impl Reconciler for Binder {
    type Key = Item;

    async fn reconcile(&self, item: &Item) -> Result<Option<Duration>, Error> {
        match item {
            Item::Claim(key) => match self.claims.get_key(key) {
                Some(claim) => self.sync_claim(&claim).await,
                None => Ok(None),
            },
            Item::Volume(key) => {
                if let Some(volume) = self.volumes.get_key(key) {
                    self.sync_volume(&volume).await?;
                }
                Ok(None)
            }
        }
    }
}
