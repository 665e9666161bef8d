//! The controller's caches, and which pods they show on tainted devices.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, ResourceClaim, ResourceSlice,
};
use keelson_client::device_taints::selects;
use keelson_client::informer::Informer;
use keelson_client::resource_claims::{consumers, is_reserved_for};
use keelson_client::{Cached, ObjectKey};
use parking_lot::Mutex;

use super::plan::{self, NO_EXECUTE, Progress};
use crate::objects::{Pod, meta, pods};

/// The index of slices by `driver/pool`.
pub const POOL: &str = "pool";

pub struct View {
    pub pods: Informer<Pod>,
    pub claims: Informer<ResourceClaim>,
    pub slices: Informer<ResourceSlice>,
    pub rules: Informer<DeviceTaintRule>,
    /// How many pods each rule has evicted, by the rule's UID.
    pub evicted: Mutex<HashMap<String, usize>>,
}

pub struct Eviction {
    pub time: Timestamp,
    /// The rules among its causes.
    pub rules: Vec<Arc<DeviceTaintRule>>,
}

pub fn pool_of(slice: &ResourceSlice) -> Vec<String> {
    vec![format!("{}/{}", slice.spec.driver, slice.spec.pool.name)]
}

pub fn consumer_keys(claim: &ResourceClaim) -> impl Iterator<Item = ObjectKey> {
    consumers(claim)
        .iter()
        .map(|consumer| ObjectKey::new(meta::namespace(&claim.metadata), &consumer.name))
}

impl View {
    /// Returns `None` if no taint drives the pod away.
    pub fn eviction(&self, pod: &Pod) -> Option<Eviction> {
        let claims = self.claims_in_use(pod);
        let devices = || {
            claims
                .iter()
                .flat_map(|claim| plan::allocated_devices(claim))
        };
        let mut times: Vec<Timestamp> = devices()
            .filter_map(|device| self.time_by_driver(device))
            .collect();
        let mut rules = Vec::new();
        for rule in self.rules.store().values() {
            if let Some(time) = devices()
                .filter_map(|device| time_by_rule(rule, &rule.spec.taint, device))
                .min()
            {
                times.push(time);
                rules.push(rule.clone());
            }
        }
        Some(Eviction {
            time: times.into_iter().min()?,
            rules,
        })
    }

    /// Counts what the rule concerns, as if its effect were NoExecute.
    pub fn progress(&self, rule: &DeviceTaintRule) -> Progress {
        let taint = DeviceTaint {
            effect: NO_EXECUTE.to_owned(),
            ..rule.spec.taint.clone()
        };
        let (mut allocated_devices, mut pending) = (0, BTreeSet::new());
        for claim in self.claims.store().values() {
            let devices = plan::allocated_devices(claim);
            allocated_devices += devices
                .iter()
                .filter(|one| selects(rule, &one.driver, &one.pool, &one.device))
                .count();
            if devices
                .iter()
                .any(|device| time_by_rule(rule, &taint, device).is_some())
            {
                let uses_it = |pod: Arc<Pod>| {
                    self.claims_in_use(&pod)
                        .iter()
                        .any(|used| used.uid() == claim.uid())
                };
                pending.extend(
                    consumer_keys(claim).filter(|key| self.pods.get_key(key).is_some_and(uses_it)),
                );
            }
        }
        let mut published_devices = 0;
        for pool in self
            .slices
            .store()
            .values()
            .flat_map(|slice| pool_of(slice))
            .collect::<BTreeSet<_>>()
        {
            published_devices += plan::published_devices(&self.slices.by_index(POOL, &pool))
                .filter(|(slice, device)| {
                    selects(
                        rule,
                        &slice.spec.driver,
                        &slice.spec.pool.name,
                        &device.name,
                    )
                })
                .count();
        }
        Progress {
            published_devices,
            allocated_devices,
            pods: pending.len(),
            namespaces: pending
                .iter()
                .map(|pod| &pod.namespace)
                .collect::<BTreeSet<_>>()
                .len(),
            evicted: self.evicted.lock().get(rule.uid()).copied().unwrap_or(0),
        }
    }

    /// Returns the claims that are reserved for a pod which is on a node, and has neither ended nor
    /// been deleted.
    fn claims_in_use(&self, pod: &Pod) -> Vec<Arc<ResourceClaim>> {
        if pods::node_name(pod).is_empty() || !pods::is_active(pod) {
            return Vec::new();
        }
        let claims = pod
            .claim_names()
            .filter_map(|name| self.claims.get(meta::namespace(&pod.metadata), &name));
        claims
            .filter(|claim| is_reserved_for(claim, pod.uid()))
            .collect()
    }

    fn time_by_driver(&self, allocated: &DeviceRequestAllocationResult) -> Option<Timestamp> {
        let pool = self
            .slices
            .by_index(POOL, &format!("{}/{}", allocated.driver, allocated.pool));
        let (slice, device) =
            plan::published_devices(&pool).find(|(_, device)| device.name == allocated.device)?;
        let created = meta::created(&slice.metadata);
        device
            .taints
            .iter()
            .flatten()
            .filter_map(|taint| plan::eviction_time(allocated, taint, created))
            .min()
    }
}

fn time_by_rule(
    rule: &DeviceTaintRule,
    taint: &DeviceTaint,
    device: &DeviceRequestAllocationResult,
) -> Option<Timestamp> {
    if !selects(rule, &device.driver, &device.pool, &device.device) {
        return None;
    }
    plan::eviction_time(device, taint, meta::created(&rule.metadata))
}
