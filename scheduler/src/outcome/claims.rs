//! Writes to ResourceClaims: allocations and reservations before a pod is bound, and deallocations.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use keelson_client::events::EventType;
use keelson_client::resource_claims::FINALIZER;
use keelson_client::{Api, Cached, Error, Patch};
use keelson_process::supervision::caught;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Outcomes;
use crate::cluster::{PodInfo, Write, allocation_of};
use crate::devices::Plan;

/// Of an allocation whose claim others change at the same time.
const ATTEMPTS: usize = 5;
/// After this time the cache shows a write whose response was lost.
const DOUBT: Duration = Duration::from_secs(30);

pub(crate) struct ClaimWrites {
    /// For each allocation of the plan.
    pub allocations: Vec<(Arc<ResourceClaim>, Write)>,
    pub outcome: Result<(), String>,
}

impl Outcomes {
    /// Stops at the first write that fails. What was written stays: the next attempt uses it or takes it back.
    pub(crate) async fn write_claims(&self, pod: &PodInfo, plan: Plan) -> ClaimWrites {
        let _slot = self.slots.acquire().await;
        let api = self.client.namespaced::<ResourceClaim>(&pod.key.namespace);
        let consumer = json!({"resource": "pods", "name": &*pod.key.name, "uid": pod.uid()});
        let mut writes = ClaimWrites { allocations: Vec::new(), outcome: Ok(()) };
        for (claim, allocation) in plan.allocations {
            let mut write = Write::Refused;
            if writes.outcome.is_ok() {
                let allocating = allocate(&api, &claim, &allocation, &consumer, &mut write);
                writes.outcome = caught("claim-allocation", allocating).await.flatten();
            }
            writes.allocations.push((claim, write));
        }
        for claim in plan.reservations {
            if writes.outcome.is_ok() {
                writes.outcome = caught("claim-allocation", reserve(&api, &claim, &consumer)).await.flatten();
            }
        }
        if let Err(why) = &writes.outcome {
            let message = format!("running PreBind plugin \"DynamicResources\": {why}");
            self.tell(pod, pod, EventType::Warning, "FailedScheduling", message);
        }
        writes
    }

    /// Unless the claim has changed, which wakes its pod anyway.
    pub(crate) fn deallocate(&self, claim: Arc<ResourceClaim>) {
        let outcomes = self.clone();
        tokio::spawn(async move {
            let _slot = outcomes.slots.acquire().await;
            let (key, metadata) = (claim.key(), json!({"resourceVersion": claim.resource_version()}));
            let patch =
                Patch::Merge(json!({"metadata": metadata, "status": {"allocation": null, "reservedFor": null}}));
            match outcomes.client.namespaced::<ResourceClaim>(&key.namespace).patch_status(&key.name, &patch).await {
                Err(error) if !error.is_conflict() && !error.is_not_found() => {
                    tracing::warn!(claim = %key, %error, "cannot deallocate a ResourceClaim");
                }
                _ => {}
            }
        });
    }
}

async fn allocate(
    api: &Api<ResourceClaim>,
    cached: &ResourceClaim,
    allocation: &AllocationResult,
    consumer: &Value,
    write: &mut Write,
) -> Result<(), String> {
    let key = cached.key();
    let failed = |error: Error| format!("add allocation and reservation to claim {key}: {error}");
    let mut claim = cached.clone();
    for _ in 0..ATTEMPTS {
        if claim.uid() != cached.uid() || claim.metadata.deletion_timestamp.is_some() {
            return Err(format!("claim {key} got deleted in the meantime"));
        }
        if allocation_of(&claim).is_some() {
            // The devices may be these: the client repeats a request whose response was lost.
            *write = Write::Committed(claim.resource_version().to_owned());
            return Err(format!("claim {key} got allocated elsewhere in the meantime"));
        }
        match try_allocating(api, &claim, allocation, consumer).await {
            Ok(written) => {
                *write = Write::Committed(written.resource_version().to_owned());
                return Ok(());
            }
            Err(error) if error.is_invalid() || error.is_forbidden() || error.is_not_found() => {
                return Err(failed(error));
            }
            Err(error) => {
                *write = Write::InDoubtUntil(Instant::now() + DOUBT);
                claim = if error.is_conflict() { api.get(&key.name).await } else { Err(error) }.map_err(failed)?;
            }
        }
    }
    Err(format!("add allocation and reservation to claim {key}: it keeps changing"))
}

/// The finalizer comes first, so that an allocated claim does not go while a pod has its devices.
async fn try_allocating(
    api: &Api<ResourceClaim>,
    claim: &ResourceClaim,
    allocation: &AllocationResult,
    consumer: &Value,
) -> Result<ResourceClaim, Error> {
    let (key, mut version) = (claim.key(), claim.resource_version().to_owned());
    let mut finalizers = claim.metadata.finalizers.clone().unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
        finalizers.push(FINALIZER.to_owned());
        let patch = Patch::Merge(json!({"metadata": {"resourceVersion": version, "finalizers": finalizers}}));
        api.patch(&key.name, &patch).await?.resource_version().clone_into(&mut version);
    }
    let status = json!({"allocation": allocation, "reservedFor": [consumer]});
    api.patch_status(&key.name, &Patch::Merge(json!({"metadata": {"resourceVersion": version}, "status": status})))
        .await
}

/// The list is merged by uid, so the pods that share a claim do not conflict with one another.
async fn reserve(api: &Api<ResourceClaim>, claim: &ResourceClaim, consumer: &Value) -> Result<(), String> {
    let key = claim.key();
    let patch = Patch::Strategic(json!({"metadata": {"uid": claim.uid()}, "status": {"reservedFor": [consumer]}}));
    let reserved = api.patch_status(&key.name, &patch).await;
    let reserved = reserved.map_err(|error| format!("add reservation to claim {key}: {error}"))?;
    let nodes = |claim| allocation_of(claim).map(|allocation| &allocation.node_selector);
    match nodes(&reserved) == nodes(claim) {
        true => Ok(()),
        false => Err(format!("claim {key} got allocated elsewhere in the meantime")),
    }
}
