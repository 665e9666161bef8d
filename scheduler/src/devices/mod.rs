//! Dynamic resource allocation (KEP-4381): which devices a pod's ResourceClaims would get on a node. No I/O.
//!
//! A [`Demand`] is made once for each attempt to place a pod. For a node, [`offers`] lists the devices that it reaches, [`search`]
//! picks among them, and [`result`] writes the picks as the claims' allocations. Reasons are upstream's texts.

mod capacity;
mod offers;
mod request;
mod result;
mod search;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use keelson_client::resource_claims::{Reference, consumers, is_reserved_for};
use keelson_client::{Cached, ObjectKey};

use crate::cluster::{ClusterState, NodeInfo, PodInfo, allocation_of};
use request::Request;
use search::Search;

pub const NOT_AVAILABLE: &str = "resourceclaim not available on the node";
/// Of a claim's `status.reservedFor`.
const MAX_CONSUMERS: usize = 256;
/// Steps of the search and units of CEL cost that one attempt may take on all nodes together. No other pod is placed meanwhile.
const ATTEMPT_BUDGET: u64 = 10_000_000;

/// What a pod needs of a node for its claims.
pub struct Demand {
    allocated: Vec<Arc<ResourceClaim>>,
    unallocated: Vec<Arc<ResourceClaim>>,
    /// Of the unallocated claims, in their order.
    requests: Vec<Request>,
    /// Atomic only so that the public `filters::Prepared` stays `Sync`.
    budget: AtomicU64,
}

/// What has to be written to a pod's claims before it is bound.
#[derive(Debug, Default)]
pub struct Plan {
    pub allocations: Vec<(Arc<ResourceClaim>, AllocationResult)>,
    /// Claims that have their devices, and need not be reserved for the pod yet.
    pub reservations: Vec<Arc<ResourceClaim>>,
}

impl Demand {
    /// None for a pod without claims. An error where no node will do before something changes.
    pub fn of(cluster: &ClusterState, pod: &PodInfo) -> Result<Option<Demand>, String> {
        if pod.resource_claims().is_empty() {
            return Ok(None);
        }
        let (allocated, unallocated): (Vec<_>, Vec<_>) =
            claims_of(cluster, pod)?.into_iter().partition(|claim| allocation_of(claim).is_some());
        if allocated.iter().any(|claim| consumers(claim).len() >= MAX_CONSUMERS && !is_reserved_for(claim, pod.uid())) {
            return Err("resourceclaim in use".to_owned());
        }
        let mut requests = Vec::new();
        for (index, claim) in unallocated.iter().enumerate() {
            if cluster.devices.is_pending(&claim.key()) {
                return Err(format!("resource claim {} is in the process of being allocated", claim.key()));
            }
            requests.extend(Request::all_of(claim, index, &cluster.devices)?);
        }
        Ok(Some(Demand { allocated, unallocated, requests, budget: AtomicU64::new(ATTEMPT_BUDGET) }))
    }

    pub fn check(&self, cluster: &ClusterState, node: &NodeInfo) -> Result<(), String> {
        self.search(cluster, node).map(drop)
    }

    /// The higher, the earlier the alternatives of `firstAvailable` that the node has devices for (KEP-4816).
    pub fn score(&self, cluster: &ClusterState, node: &NodeInfo) -> i64 {
        self.search(cluster, node).map_or(0, |search| search.score())
    }

    pub fn has_alternatives(&self) -> bool {
        self.requests.iter().any(|request| request.alternatives.len() > 1)
    }

    pub fn plan(&self, cluster: &ClusterState, node: &NodeInfo) -> Result<Plan, String> {
        let search = self.search(cluster, node)?;
        let allocation = |(index, claim): (usize, &Arc<ResourceClaim>)| {
            Ok((claim.clone(), result::allocation(claim, &search.picks_of(index), node)?))
        };
        let allocations = self.unallocated.iter().enumerate().map(allocation).collect::<Result<_, String>>()?;
        Ok(Plan { allocations, reservations: self.allocated.clone() })
    }

    fn search<'a>(&'a self, cluster: &'a ClusterState, node: &NodeInfo) -> Result<Search<'a>, String> {
        if !self.allocated.iter().all(|claim| is_available_on(claim, node)) {
            return Err(NOT_AVAILABLE.to_owned());
        }
        Search::run(&self.requests, &cluster.devices, node, &self.budget)
    }
}

fn claims_of(cluster: &ClusterState, pod: &PodInfo) -> Result<Vec<Arc<ResourceClaim>>, String> {
    let mut claims: Vec<Arc<ResourceClaim>> = Vec::new();
    for reference in pod.resource_claims() {
        if *reference == Reference::Pending {
            return Err(format!("pod \"{}\": ResourceClaim not created yet", pod.key));
        }
        let Some(name) = reference.name() else { continue };
        let claim = cluster.devices.claim(&ObjectKey::new(&pod.key.namespace, name));
        let claim = claim.ok_or_else(|| format!("could not find ResourceClaim \"{}/{name}\"", pod.key.namespace))?;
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

pub fn is_available_on(claim: &ResourceClaim, node: &NodeInfo) -> bool {
    node.is_selected(&[], allocation_of(claim).and_then(|allocation| allocation.node_selector.as_ref()))
}

/// Whether the pod waits for what takes a moment in the ordinary course: the controller generates its claim, or its claim is being
/// allocated for another pod.
pub fn is_about_to_get_claims(cluster: &ClusterState, pod: &PodInfo) -> bool {
    let key = |name| ObjectKey::new(&pod.key.namespace, name);
    pod.resource_claims().iter().any(|reference| match reference {
        Reference::Pending => true,
        Reference::Generated(name) => cluster.devices.claim(&key(name)).is_none(),
        Reference::Named(name) => cluster.devices.is_pending(&key(name)),
        Reference::NotNeeded => false,
    })
}

/// The pod's allocated claims that no other pod uses. They can give their devices back for others on another node.
pub fn unshared_claims(cluster: &ClusterState, pod: &PodInfo) -> Vec<Arc<ResourceClaim>> {
    let mut claims = claims_of(cluster, pod).unwrap_or_default();
    claims.retain(|claim| allocation_of(claim).is_some() && consumers(claim).iter().all(|one| one.uid == pod.uid()));
    claims
}
