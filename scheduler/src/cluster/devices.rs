//! What the scheduler knows for dynamic resource allocation: classes, pools, claims, and which
//! devices the claims have taken.
//!
//! An allocation counts from the moment of the decision. It is *pending* until the cache shows it
//! in its claim, or until it is certain that it was not written. So no device is given twice.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceTaintRule, ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use keelson_client::{Cached, ObjectKey, is_later};
use keelson_formats::quantity::Quantity;
use tokio::time::Instant;

use super::pools::{Pools, pool_id};

/// Every DeviceClass is an extended resource, by its name after this prefix.
const CLASS_RESOURCE: &str = "deviceclass.resource.kubernetes.io/";

#[derive(Default)]
pub struct Devices {
    pub classes: HashMap<String, Arc<DeviceClass>>,
    pub pools: Pools,
    pub taint_rules: Vec<Arc<DeviceTaintRule>>,
    claims: HashMap<ObjectKey, Arc<ResourceClaim>>,
    pending: HashMap<ObjectKey, Pending>,
    /// The usage of each device, keyed by pool ID and then by device name. Only devices in use are
    /// here.
    usage: HashMap<String, HashMap<String, Usage>>,
}

/// What the allocations of one device amount to.
#[derive(Debug, Default)]
pub struct Usage {
    pub exclusive: i32,
    shares: i32,
    /// How much of each capacity the shares consume.
    pub consumed: BTreeMap<String, Quantity>,
}

struct Pending {
    /// It is empty for a claim that the scheduler creates, until the cache shows that claim.
    claim_uid: String,
    allocation: AllocationResult,
    write: Option<Write>,
}

/// How the request that writes an allocation has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// With this version of the claim.
    Committed(String),
    Refused,
    /// It may have been committed. The cache would show that before this time.
    InDoubtUntil(Instant),
}

pub fn allocation_of(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

pub fn amount(text: &Text) -> Quantity {
    text.0.parse().unwrap_or_default()
}

impl Devices {
    pub fn claim(&self, key: &ObjectKey) -> Option<&Arc<ResourceClaim>> {
        self.claims.get(key)
    }

    /// Returns the name of the class that provides an extended resource. Of several, the newest
    /// counts, and then the first by name.
    pub fn class_for(&self, resource: &str) -> Option<&String> {
        if let Some(name) = resource.strip_prefix(CLASS_RESOURCE) {
            return self.classes.get_key_value(name).map(|(name, _)| name);
        }
        let naming = self.classes.iter().filter(|(_, class)| {
            class
                .spec
                .as_ref()
                .and_then(|spec| spec.extended_resource_name.as_deref())
                == Some(resource)
        });
        naming
            .min_by_key(|&(name, class)| (Reverse(&class.metadata.creation_timestamp), name))
            .map(|(name, _)| name)
    }

    pub fn is_pending(&self, key: &ObjectKey) -> bool {
        self.pending.contains_key(key)
    }

    pub fn usage(&self, pool_id: &str, device: &str) -> Option<&Usage> {
        self.usage.get(pool_id)?.get(device)
    }

    /// Forgets all that the caches will tell again.
    pub fn into_pending(self) -> Devices {
        let mut devices = Devices::default();
        self.pending
            .values()
            .for_each(|pending| devices.count(&pending.allocation, 1));
        Devices {
            pending: self.pending,
            ..devices
        }
    }

    /// Returns whether devices became free.
    pub fn set_claim(&mut self, key: &ObjectKey, claim: Option<Arc<ResourceClaim>>) -> bool {
        let old = match &claim {
            Some(claim) => self.claims.insert(key.clone(), claim.clone()),
            None => self.claims.remove(key),
        };
        let (before, now) = (
            old.as_deref().and_then(allocation_of),
            claim.as_deref().and_then(allocation_of),
        );
        let is_changed = before != now;
        if is_changed {
            before
                .into_iter()
                .for_each(|allocation| self.count(allocation, -1));
            now.into_iter()
                .for_each(|allocation| self.count(allocation, 1));
        }
        self.end_pending(key) || (is_changed && before.is_some())
    }

    pub fn assume(&mut self, claim: &ResourceClaim, allocation: AllocationResult) {
        self.count(&allocation, 1);
        let pending = Pending {
            claim_uid: claim.uid().to_owned(),
            allocation,
            write: None,
        };
        if let Some(replaced) = self.pending.insert(claim.key(), pending) {
            self.count(&replaced.allocation, -1);
        }
    }

    /// Returns whether devices became free.
    pub fn written(&mut self, claim: &ResourceClaim, write: Write) -> bool {
        if let Some(pending) = self.pending.get_mut(&claim.key())
            && (pending.claim_uid == claim.uid() || claim.uid().is_empty())
        {
            pending.write = Some(write);
        }
        self.end_pending(&claim.key())
    }

    /// Gives up the allocations that the cache would have shown by now. Returns whether there were
    /// any.
    pub fn end_doubts(&mut self, now: Instant) -> bool {
        let is_over = |pending: &Pending| matches!(pending.write, Some(Write::InDoubtUntil(until)) if until <= now);
        let ended: Vec<_> = self
            .pending
            .extract_if(|_, pending| is_over(pending))
            .collect();
        ended
            .iter()
            .for_each(|(_, pending)| self.count(&pending.allocation, -1));
        !ended.is_empty()
    }

    /// Ends a pending allocation if the cache has caught up with it. Returns whether its devices
    /// became free.
    fn end_pending(&mut self, key: &ObjectKey) -> bool {
        let Some(pending) = self.pending.get_mut(key) else {
            return false;
        };
        if pending.claim_uid.is_empty() {
            match self.claims.get(key) {
                Some(created) => created.uid().clone_into(&mut pending.claim_uid),
                None if pending.write == Some(Write::Refused) => {}
                None => return false,
            }
        }
        let claim = self
            .claims
            .get(key)
            .filter(|claim| claim.uid() == pending.claim_uid)
            .cloned();
        let is_over = match (claim.as_deref(), &pending.write) {
            (None, _) | (_, Some(Write::Refused)) => true,
            (Some(claim), _) if allocation_of(claim).is_some() => true,
            (Some(claim), Some(Write::Committed(version))) => {
                !is_later(version, claim.resource_version())
            }
            (Some(_), None | Some(Write::InDoubtUntil(_))) => false,
        };
        let Some(pending) = is_over.then(|| self.pending.remove(key)).flatten() else {
            return false;
        };
        self.count(&pending.allocation, -1);
        let shown = claim.as_deref().and_then(allocation_of);
        shown.is_none_or(|shown| shown.devices != pending.allocation.devices)
    }

    fn count(&mut self, allocation: &AllocationResult, by: i32) {
        let results = allocation
            .devices
            .iter()
            .flat_map(|devices| devices.results.iter().flatten());
        // Admin access takes nothing away from others.
        for result in results.filter(|result| result.admin_access != Some(true)) {
            let id = pool_id(&result.driver, &result.pool);
            let pool = self.usage.entry(id.clone()).or_default();
            let usage = pool.entry(result.device.clone()).or_default();
            *if result.share_id.is_some() {
                &mut usage.shares
            } else {
                &mut usage.exclusive
            } += by;
            for (name, consumed) in result.consumed_capacity.iter().flatten() {
                *usage.consumed.entry(name.clone()).or_default() += if by > 0 {
                    amount(consumed)
                } else {
                    -amount(consumed)
                };
            }
            if usage.exclusive == 0 && usage.shares == 0 {
                pool.remove(&result.device);
            }
            if pool.is_empty() {
                self.usage.remove(&id);
            }
        }
    }
}
