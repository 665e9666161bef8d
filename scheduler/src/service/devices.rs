//! The actor's part in dynamic resource allocation: what changes of classes, slices and claims
//! mean, and pods that are bound once their claims are written.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{DeviceClass, DeviceTaintRule, ResourceClaim, ResourceSlice};
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Cached, Client, ObjectKey};
use keelson_process::Shutdown;
use tokio::time::Instant;
use tracing::Span;

use super::{Message, Scheduler};
use crate::cluster::{Devices, PodInfo};
use crate::devices::{self, Demand};
use crate::filters;
use crate::hints::Changes;
use crate::outcome::ClaimWrites;

#[derive(Clone)]
pub(crate) struct DeviceCaches {
    pub classes: Informer<DeviceClass>,
    pub slices: Informer<ResourceSlice>,
    pub claims: Informer<ResourceClaim>,
    pub rules: Informer<DeviceTaintRule>,
}

impl DeviceCaches {
    pub fn start(client: &Client, shutdown: &Shutdown) -> DeviceCaches {
        DeviceCaches {
            classes: Informer::start(client, InformerOptions::default(), shutdown),
            slices: Informer::start(client, InformerOptions::default(), shutdown),
            rules: Informer::start(client, InformerOptions::default(), shutdown),
            claims: Informer::start(client, InformerOptions::default(), shutdown),
        }
    }

    pub async fn synced(&self) -> bool {
        self.classes.synced().await
            && self.slices.synced().await
            && self.claims.synced().await
            && self.rules.synced().await
    }
}

/// The pods whose claims are being written, by uid. Each has its node and span here once nothing
/// else keeps it from being bound.
pub(super) type Allocating = HashMap<String, Option<(String, Span)>>;

impl Scheduler {
    /// `before` is what was known before a reload: the allocations that are being written must go
    /// on counting.
    pub(super) fn load_devices(&mut self, before: Devices) {
        self.cluster.devices = before.into_pending();
        self.allocating.clear();
        let DeviceCaches {
            classes,
            slices,
            claims,
            ..
        } = &self.caches.devices;
        let (classes, slices, claims) = (keys(classes), keys(slices), keys(claims));
        self.take_device_classes(&classes);
        self.take_slices(&slices);
        self.take_taint_rules();
        self.take_resource_claims(&claims);
    }

    pub(super) fn take_device_classes(&mut self, keys: &[ObjectKey]) {
        for key in keys {
            match self.caches.devices.classes.get_key(key) {
                Some(class) => self
                    .cluster
                    .devices
                    .classes
                    .insert(key.name.to_string(), class),
                None => self.cluster.devices.classes.remove(&*key.name),
            };
        }
        self.wake_claimants(true, &BTreeSet::new());
    }

    /// After a change of classes, the extended resources of waiting pods may come from elsewhere.
    pub(super) fn look_up_classes_again(&mut self, changes: &mut Changes) {
        for (key, pod) in self.caches.pods.store().iter() {
            if pod.spec.node_name.is_none() && !pod.requests()[0].scalars.is_empty() {
                self.take_pod(key, changes);
            }
        }
    }

    pub(super) fn take_taint_rules(&mut self) {
        self.cluster.devices.taint_rules = self
            .caches
            .devices
            .rules
            .store()
            .values()
            .cloned()
            .collect();
        self.wake_claimants(true, &BTreeSet::new());
    }

    pub(super) fn take_slices(&mut self, keys: &[ObjectKey]) {
        for key in keys {
            self.cluster
                .devices
                .pools
                .set_slice(&key.name, self.caches.devices.slices.get_key(key));
        }
        self.wake_claimants(true, &BTreeSet::new());
    }

    pub(super) fn take_resource_claims(&mut self, keys: &[ObjectKey]) {
        let mut are_freed = false;
        for key in keys {
            are_freed |= self
                .cluster
                .devices
                .set_claim(key, self.caches.devices.claims.get_key(key));
        }
        self.wake_claimants(are_freed, &keys.iter().collect());
    }

    pub(super) fn end_doubts(&mut self) {
        if self.cluster.devices.end_doubts(Instant::now()) {
            self.wake_claimants(true, &BTreeSet::new());
        }
    }

    /// Wakes the pods that lack devices: all of them, or those that use one of `claims`.
    fn wake_claimants(&mut self, all: bool, claims: &BTreeSet<&ObjectKey>) {
        self.line.is_outdated = true;
        self.queue.release(Instant::now(), |pod, failed| {
            let mut names = pod
                .resource_claims()
                .iter()
                .filter_map(|reference| reference.name());
            let is_concerned = names
                .any(|name| all || claims.contains(&ObjectKey::new(&pod.key.namespace, name)))
                || pod
                    .extended_claim()
                    .is_some_and(|claim| all || claims.contains(&claim));
            is_concerned && failed.contains(&filters::Plugin::DynamicResources)
        });
    }

    /// Takes the pod's devices on its node, and begins to write its claims. The error says why they
    /// cannot be had after all.
    pub(super) fn allocate(
        &mut self,
        pod: &Arc<PodInfo>,
        attempts: u32,
        node: &str,
    ) -> Result<(), String> {
        let Some((demand, node)) = Demand::of(&self.cluster, pod)?.zip(self.cluster.node(node))
        else {
            return Ok(());
        };
        let plan = demand.plan(&self.cluster, node)?;
        for (claim, allocation) in &plan.allocations {
            self.cluster.devices.assume(claim, allocation.clone());
        }
        self.allocating.insert(pod.uid().to_owned(), None);
        let (outcomes, news, pod) = (self.outcomes.clone(), self.turns.news.clone(), pod.clone());
        keelson_process::spawn(async move {
            let writes = outcomes.write_claims(&pod, plan).await;
            // A closed channel means that the process ends.
            let _ = news.send(Message::Allocated {
                pod,
                attempts,
                writes,
            });
        });
        Ok(())
    }

    pub(super) fn bind_when_allocated(
        &mut self,
        pod: Arc<PodInfo>,
        node: String,
        attempts: u32,
        span: Span,
    ) {
        match self.allocating.get_mut(pod.uid()) {
            Some(binding) => *binding = Some((node, span)),
            None => self.bind(pod, node, attempts, span),
        }
    }

    pub(super) fn allocated(
        &mut self,
        pod: Arc<PodInfo>,
        attempts: u32,
        writes: ClaimWrites,
        changes: &mut Changes,
    ) {
        let mut are_freed = false;
        for (claim, write) in writes.allocations {
            are_freed |= self.cluster.devices.written(&claim, write);
        }
        if are_freed {
            self.wake_claimants(true, &BTreeSet::new());
        }
        let binding = self
            .allocating
            .remove(pod.uid())
            .filter(|_| self.cluster.is_assumed(&pod.key, pod.uid()));
        match (binding, writes.outcome) {
            (Some(Some((node, span))), Ok(())) => self.bind(pod, node, attempts, span),
            (Some(_), Err(error)) => {
                tracing::warn!(pod = %pod.key, error, "cannot write a pod's ResourceClaims");
                self.reservations
                    .remove(&pod.key, &mut self.cluster.storage);
                self.unbound(&pod, attempts, changes);
            }
            // It still waits for its volumes, or has been given up.
            (Some(None), Ok(())) | (None, _) => {}
        }
    }

    /// For a pod that fits nowhere: frees a claim whose devices alone keep it from some node.
    /// Returns upstream's text on that.
    pub(super) fn deallocate_for(&self, pod: &PodInfo) -> &'static str {
        if let Ok(Some(claim)) = devices::earlier_extended_claim(&self.cluster, pod) {
            self.outcomes.delete_extended_claim(pod, claim);
            return "deletion of ResourceClaim completed";
        }
        if pod.resource_claims().is_empty() {
            return "no new claims to deallocate";
        }
        let (cluster, claims) = (&self.cluster, devices::unshared_claims(&self.cluster, pod));
        if !claims.is_empty() {
            let prepared = filters::prepare(cluster, pod);
            let lacks_only_claims = |node: &_| {
                filters::evaluate(cluster, &prepared, pod, node)
                    .is_err_and(|rejection| rejection.reasons == [devices::NOT_AVAILABLE])
            };
            for node in cluster.nodes().filter(|node| lacks_only_claims(node)) {
                if let Some(claim) = claims
                    .iter()
                    .find(|claim| !devices::is_available_on(claim, node))
                {
                    self.outcomes.deallocate(claim.clone());
                    return "deallocation of ResourceClaim completed";
                }
            }
        }
        "still not schedulable"
    }
}

fn keys<K: Cached>(cache: &Informer<K>) -> Vec<ObjectKey> {
    cache.store().iter().map(|(key, _)| key.clone()).collect()
}
