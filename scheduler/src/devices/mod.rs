//! Dynamic resource allocation (KEP-4381): which devices a pod's ResourceClaims would get on a
//! node. No I/O.
//!
//! A [`Demand`] is made once for each attempt to place a pod. For a node, [`offers`] lists the
//! devices that it reaches, [`search`] picks among them, and [`result`] writes the picks as the
//! claims' allocations. Reasons are upstream's texts.

pub mod binding;
mod capacity;
mod extended;
mod offers;
mod request;
mod result;
mod search;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodExtendedResourceClaimStatus;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use keelson_client::resource_claims::{Reference, consumers, is_reserved_for};
use keelson_client::{Cached, ObjectKey};

use crate::cluster::{ClusterState, NodeInfo, PodInfo, allocation_of};
use extended::Extended;
use request::Request;
use search::Search;

pub const NOT_AVAILABLE: &str = "resourceclaim not available on the node";
/// The most entries in a ResourceClaim's `status.reservedFor`.
const MAX_CONSUMERS: usize = 256;
/// Steps of the search and units of CEL cost that one attempt may take on all nodes together. No
/// other pod is placed meanwhile.
const ATTEMPT_BUDGET: u64 = 10_000_000;

/// What a pod needs of a node for its claims.
pub struct Demand {
    allocated: Vec<Arc<ResourceClaim>>,
    unallocated: Vec<Arc<ResourceClaim>>,
    /// The requests of the unallocated claims, in the order of the claims.
    requests: Vec<Request>,
    extended: Option<Extended>,
    /// The claim for extended resources that an earlier attempt has created. It is among the claims
    /// above.
    earlier: Option<Arc<ResourceClaim>>,
    /// The requests of the claim for extended resources, if that has yet to be created.
    extended_requests: Vec<Request>,
    /// Atomic only so that the public `filters::Prepared` stays `Sync`.
    budget: AtomicU64,
}

/// What has to be written to a pod's claims before it is bound.
#[derive(Debug, Default)]
pub struct Plan {
    pub node: String,
    /// A claim without a UID has to be created first.
    pub allocations: Vec<(Arc<ResourceClaim>, AllocationResult)>,
    /// Claims that have their devices, and need not be reserved for the pod yet.
    pub reservations: Vec<Arc<ResourceClaim>>,
    /// What the pod's status has to tell its node about the claim for its extended resources.
    pub extended: Option<PodExtendedResourceClaimStatus>,
}

impl Plan {
    pub fn claims_with_binding_conditions(&self) -> Vec<ObjectKey> {
        let has_conditions = |allocation: &AllocationResult| {
            let mut results = allocation
                .devices
                .iter()
                .flat_map(|devices| devices.results.iter().flatten());
            results.any(|result| result.binding_conditions.is_some())
        };
        let new = self
            .allocations
            .iter()
            .filter(|(_, allocation)| has_conditions(allocation))
            .map(|(claim, _)| claim);
        let old = self
            .reservations
            .iter()
            .filter(|claim| allocation_of(claim).is_some_and(has_conditions));
        new.chain(old).map(|claim| claim.key()).collect()
    }
}

impl Demand {
    /// None for a pod without claims. An error where no node will do before something changes.
    pub fn of(cluster: &ClusterState, pod: &PodInfo) -> Result<Option<Demand>, String> {
        let earlier = earlier_extended_claim(cluster, pod)?;
        if pod.resource_claims().is_empty() && pod.device_classes().is_empty() && earlier.is_none()
        {
            return Ok(None);
        }
        let (allocated, unallocated): (Vec<_>, Vec<_>) = claims_of(cluster, pod)?
            .into_iter()
            .chain(earlier.clone())
            .partition(|claim| allocation_of(claim).is_some());
        if allocated.iter().any(|claim| {
            consumers(claim).len() >= MAX_CONSUMERS && !is_reserved_for(claim, pod.uid())
        }) {
            return Err("resourceclaim in use".to_owned());
        }
        let requests_of =
            |claim: &ResourceClaim, index| match cluster.devices.is_pending(&claim.key()) {
                true => Err(format!(
                    "resource claim {} is in the process of being allocated",
                    claim.key()
                )),
                false => Request::all_of(claim, index, &cluster.devices),
            };
        let mut requests = Vec::new();
        for (index, claim) in unallocated.iter().enumerate() {
            requests.extend(requests_of(claim, index)?);
        }
        let extended = Extended::of(pod);
        let extended_requests = match (&extended, &earlier) {
            (Some(extended), None) => requests_of(&extended.claim, unallocated.len())?,
            _ => Vec::new(),
        };
        let budget = AtomicU64::new(ATTEMPT_BUDGET);
        Ok(Some(Demand {
            allocated,
            unallocated,
            requests,
            extended,
            earlier,
            extended_requests,
            budget,
        }))
    }

    pub fn check(&self, cluster: &ClusterState, node: &NodeInfo) -> Result<(), String> {
        self.search(cluster, node).map(drop)
    }

    /// The higher, the earlier the alternatives of `firstAvailable` that the node has devices for
    /// (KEP-4816).
    pub fn score(&self, cluster: &ClusterState, node: &NodeInfo) -> i64 {
        self.search(cluster, node)
            .map_or(0, |search| search.score())
    }

    pub fn has_alternatives(&self) -> bool {
        self.requests
            .iter()
            .any(|request| request.alternatives.len() > 1)
    }

    pub fn plan(&self, cluster: &ClusterState, node: &NodeInfo) -> Result<Plan, String> {
        let search = self.search(cluster, node)?;
        let allocation = |(index, claim): (usize, &Arc<ResourceClaim>)| {
            Ok((
                claim.clone(),
                result::allocation(claim, &search.picks_of(index), node)?,
            ))
        };
        let needed = self.extended_claim_on(node);
        let extended = self
            .extended
            .as_ref()
            .zip(needed.as_ref())
            .map(|(extended, claim)| PodExtendedResourceClaimStatus {
                resource_claim_name: claim.key().name.to_string(),
                request_mappings: extended.mappings_on(node).cloned().collect(),
            });
        let new = needed.filter(|_| self.earlier.is_none()).map(Arc::new);
        let allocations = self
            .unallocated
            .iter()
            .chain(&new)
            .enumerate()
            .map(allocation)
            .collect::<Result<_, String>>()?;
        Ok(Plan {
            node: node.name().to_owned(),
            allocations,
            reservations: self.allocated.clone(),
            extended,
        })
    }

    fn extended_claim_on(&self, node: &NodeInfo) -> Option<ResourceClaim> {
        self.extended.as_ref()?.claim_on(node)
    }

    fn search<'a>(
        &'a self,
        cluster: &'a ClusterState,
        node: &NodeInfo,
    ) -> Result<Search<'a>, String> {
        let suits = |earlier: &ResourceClaim| {
            earlier.metadata.deletion_timestamp.is_none()
                && self
                    .extended_claim_on(node)
                    .is_some_and(|needed| needed.spec == earlier.spec)
        };
        if !self
            .allocated
            .iter()
            .all(|claim| is_available_on(claim, node))
            || !self.earlier.as_deref().is_none_or(suits)
        {
            return Err(NOT_AVAILABLE.to_owned());
        }
        let is_needed = |request: &&Request| {
            self.extended
                .iter()
                .any(|all| all.needs_on(node, &request.alternatives[0].name))
        };
        let requests = self
            .requests
            .iter()
            .chain(self.extended_requests.iter().filter(is_needed));
        Search::run(requests.collect(), &cluster.devices, node, &self.budget)
    }
}

/// Returns the claim that an earlier attempt has created for the pod's extended resources. It fails
/// if another claim has that name.
pub fn earlier_extended_claim(
    cluster: &ClusterState,
    pod: &PodInfo,
) -> Result<Option<Arc<ResourceClaim>>, String> {
    let key = pod.extended_claim().filter(|_| !pod.is_successor);
    let Some(claim) = key.and_then(|key| cluster.devices.claim(&key)) else {
        return Ok(None);
    };
    Reference::Generated(claim.key().name.to_string()).check_owner(
        claim,
        &pod.key.name,
        pod.uid(),
    )?;
    Ok(Some(claim.clone()))
}

fn claims_of(cluster: &ClusterState, pod: &PodInfo) -> Result<Vec<Arc<ResourceClaim>>, String> {
    let mut claims: Vec<Arc<ResourceClaim>> = Vec::new();
    for reference in pod.resource_claims() {
        if *reference == Reference::Pending {
            return Err(format!(
                "pod \"{}\": ResourceClaim not created yet",
                pod.key
            ));
        }
        let Some(name) = reference.name() else {
            continue;
        };
        let claim = cluster
            .devices
            .claim(&ObjectKey::new(&pod.key.namespace, name));
        let claim = claim.ok_or_else(|| {
            format!(
                "could not find ResourceClaim \"{}/{name}\"",
                pod.key.namespace
            )
        })?;
        if claim.metadata.deletion_timestamp.is_some() {
            return Err(format!("resourceclaim {name:?} is being deleted"));
        }
        reference.check_owner(claim, &pod.key.name, pod.uid())?;
        if !claims.iter().any(|known| Arc::ptr_eq(known, claim)) {
            claims.push(claim.clone());
        }
    }
    Ok(claims)
}

/// A claim whose binding conditions have failed is available nowhere, and so gets deallocated.
pub fn is_available_on(claim: &ResourceClaim, node: &NodeInfo) -> bool {
    node.is_selected(
        &[],
        allocation_of(claim).and_then(|allocation| allocation.node_selector.as_ref()),
    ) && binding::is_ready(claim, Timestamp::now()).is_ok()
}

/// Whether the pod waits for what takes a moment in the ordinary course: the controller generates
/// its claim, or its claim is being allocated for another pod.
pub fn is_about_to_get_claims(cluster: &ClusterState, pod: &PodInfo) -> bool {
    if pod
        .extended_claim()
        .is_some_and(|claim| cluster.devices.is_pending(&claim))
    {
        return true;
    }
    let key = |name| ObjectKey::new(&pod.key.namespace, name);
    pod.resource_claims()
        .iter()
        .any(|reference| match reference {
            Reference::Pending => true,
            Reference::Generated(name) => cluster.devices.claim(&key(name)).is_none(),
            Reference::Named(name) => cluster.devices.is_pending(&key(name)),
            Reference::NotNeeded => false,
        })
}

/// The pod's allocated claims that no other pod uses. They can give their devices back for others
/// on another node.
pub fn unshared_claims(cluster: &ClusterState, pod: &PodInfo) -> Vec<Arc<ResourceClaim>> {
    let mut claims = claims_of(cluster, pod).unwrap_or_default();
    claims.retain(|claim| {
        allocation_of(claim).is_some() && consumers(claim).iter().all(|one| one.uid == pod.uid())
    });
    claims
}
