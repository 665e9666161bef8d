//! Writes to ResourceClaims: allocations and reservations before a pod is bound, and deallocations.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{AllocationResult, ResourceClaim};
use keelson_client::events::EventType;
use keelson_client::resource_claims::{FINALIZER, is_reserved_for};
use keelson_client::{Api, Cached, DeleteOptions, Error, ObjectKey, Patch};
use keelson_process::Backoff;
use keelson_process::supervision::caught;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::Outcomes;
use crate::cluster::{Pod, PodInfo, Write, allocation_of};
use crate::devices::{Plan, binding};

/// How often an allocation is tried while other clients change its claim.
const ATTEMPTS: usize = 5;
/// After this time the cache shows a write whose response was lost.
const DOUBT: Duration = Duration::from_secs(30);
/// The cache may never show a new claim that is deleted at once. After this time its devices count
/// as free again.
const NEW_CLAIM_TIMEOUT: Duration = Duration::from_secs(300);
/// The time between two reads of a claim whose binding conditions do not hold yet.
const BINDING_POLL: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

pub(crate) struct ClaimWrites {
    /// For each allocation of the plan.
    pub allocations: Vec<(Arc<ResourceClaim>, Write)>,
    pub outcome: Result<(), String>,
}

impl Outcomes {
    /// Stops at the first write that fails. What was written stays: the next attempt uses it or
    /// takes it back.
    pub(crate) async fn write_claims(&self, pod: &PodInfo, plan: Plan) -> ClaimWrites {
        let slot = self.slots.acquire().await;
        let awaited = plan.claims_with_binding_conditions();
        let api = self.client.namespaced::<ResourceClaim>(&pod.key.namespace);
        let consumer = json!({"resource": "pods", "name": &*pod.key.name, "uid": pod.uid()});
        let mut writes = ClaimWrites {
            allocations: Vec::new(),
            outcome: Ok(()),
        };
        for (claim, allocation) in plan.allocations {
            let mut write = Write::Refused;
            if writes.outcome.is_ok() {
                let allocating =
                    create_and_allocate(&api, &claim, &allocation, &consumer, &mut write);
                writes.outcome = caught("claim-allocation", allocating).await.flatten();
            }
            writes.allocations.push((claim, write));
        }
        for claim in plan.reservations {
            if writes.outcome.is_ok() {
                writes.outcome = caught("claim-allocation", reserve(&api, &claim, &consumer))
                    .await
                    .flatten();
            }
        }
        if let Some(status) = plan.extended.filter(|_| writes.outcome.is_ok()) {
            let written = self
                .set_extended_status(&pod.key, pod.uid(), json!(status))
                .await
                .map(drop);
            writes.outcome = written.map_err(|error| {
                format!(
                    "update pod {} ExtendedResourceClaimStatus: {error}",
                    pod.key
                )
            });
        }
        drop(slot);
        if writes.outcome.is_ok() && !awaited.is_empty() {
            let message = format!(
                "waiting for binding conditions for device on node {}",
                plan.node
            );
            self.tell(
                pod,
                pod,
                EventType::Normal,
                "BindingConditionsPending",
                message,
            );
            let ready = wait_for_binding_conditions(&api, &awaited, pod.uid());
            writes.outcome = caught("claim-allocation", ready).await.flatten();
        }
        if let Err(why) = &writes.outcome {
            let message = format!("running PreBind plugin \"DynamicResources\": {why}");
            self.tell(pod, pod, EventType::Warning, "FailedScheduling", message);
        }
        writes
    }

    /// Returns the pod as it is afterwards.
    async fn set_extended_status(
        &self,
        pod: &ObjectKey,
        uid: &str,
        status: Value,
    ) -> Result<Value, Error> {
        let patch = Patch::Merge(
            json!({"metadata": {"uid": uid}, "status": {"extendedResourceClaimStatus": status}}),
        );
        self.client
            .dynamic(&Pod::resource(), &pod.namespace)
            .patch_status(&pod.name, &patch)
            .await
    }

    /// Deletes the claim that an earlier attempt has created for the pod's extended resources, so
    /// that the next starts anew.
    pub(crate) fn delete_extended_claim(&self, pod: &PodInfo, claim: Arc<ResourceClaim>) {
        let (outcomes, pod, uid) = (self.clone(), pod.key.clone(), pod.uid().to_owned());
        keelson_process::spawn(async move {
            let _slot = outcomes.slots.acquire().await;
            let (api, key) = (
                outcomes.client.namespaced::<ResourceClaim>(&pod.namespace),
                claim.key(),
            );
            let deleted = async {
                // A binding whose response was lost may have succeeded. The API server then keeps
                // the status.
                if outcomes
                    .set_extended_status(&pod, &uid, Value::Null)
                    .await?["spec"]["nodeName"]
                    .is_string()
                {
                    return Ok(());
                }
                let freed = json!({"metadata": {"uid": claim.uid()}, "status": {"allocation": null, "reservedFor": null}});
                api.delete(&key.name, &DeleteOptions::of_uid(claim.uid()))
                    .await?;
                api.patch_status(&key.name, &Patch::Merge(freed))
                    .await
                    .map(drop)
            };
            if let Some(error) = deleted.await.err().filter(|error| !error.is_not_found()) {
                tracing::warn!(claim = %key, %error, "cannot delete the ResourceClaim for a pod's extended resources");
            }
        });
    }

    /// Unless the claim has changed, which wakes its pod anyway.
    pub(crate) fn deallocate(&self, claim: Arc<ResourceClaim>) {
        let outcomes = self.clone();
        keelson_process::spawn(async move {
            let _slot = outcomes.slots.acquire().await;
            let (key, metadata) = (
                claim.key(),
                json!({"resourceVersion": claim.resource_version()}),
            );
            let patch = Patch::Merge(
                json!({"metadata": metadata, "status": {"allocation": null, "reservedFor": null}}),
            );
            match outcomes
                .client
                .namespaced::<ResourceClaim>(&key.namespace)
                .patch_status(&key.name, &patch)
                .await
            {
                Err(error) if !error.is_conflict() && !error.is_not_found() => {
                    tracing::warn!(claim = %key, %error, "cannot deallocate a ResourceClaim");
                }
                _ => {}
            }
        });
    }
}

/// Ends with the timeout of [`binding::is_ready`] at the latest. A pod that is deleted loses its
/// reservations, which ends it too.
async fn wait_for_binding_conditions(
    api: &Api<ResourceClaim>,
    claims: &[ObjectKey],
    pod_uid: &str,
) -> Result<(), String> {
    let mut poll = BINDING_POLL;
    loop {
        let mut are_ready = true;
        for key in claims {
            let claim = api
                .get(&key.name)
                .await
                .map_err(|error| format!("get claim {key}: {error}"))?;
            if !is_reserved_for(&claim, pod_uid) {
                return Err(format!("claim {key} got deallocated in the meantime"));
            }
            are_ready &= binding::is_ready(&claim, Timestamp::now())?;
        }
        if are_ready {
            return Ok(());
        }
        tokio::time::sleep(poll.fail()).await;
    }
}

/// Only the claim for a pod's extended resources may not exist yet.
async fn create_and_allocate(
    api: &Api<ResourceClaim>,
    claim: &ResourceClaim,
    allocation: &AllocationResult,
    consumer: &Value,
    write: &mut Write,
) -> Result<(), String> {
    if !claim.uid().is_empty() {
        return allocate(api, claim, allocation, consumer, write).await;
    }
    let created = api.create(claim).await;
    let created = created.map_err(|error| {
        format!(
            "create claim for extended resources {}: {error}",
            claim.key()
        )
    })?;
    let outcome = allocate(api, &created, allocation, consumer, write).await;
    if let Write::Committed(_) = write {
        *write = Write::InDoubtUntil(Instant::now() + NEW_CLAIM_TIMEOUT);
    }
    outcome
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
            return Err(format!(
                "claim {key} got allocated elsewhere in the meantime"
            ));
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
                claim = if error.is_conflict() {
                    api.get(&key.name).await
                } else {
                    Err(error)
                }
                .map_err(failed)?;
            }
        }
    }
    Err(format!(
        "add allocation and reservation to claim {key}: it keeps changing"
    ))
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
        let patch = Patch::Merge(
            json!({"metadata": {"resourceVersion": version, "finalizers": finalizers}}),
        );
        api.patch(&key.name, &patch)
            .await?
            .resource_version()
            .clone_into(&mut version);
    }
    let status = json!({"allocation": allocation, "reservedFor": [consumer]});
    api.patch_status(
        &key.name,
        &Patch::Merge(json!({"metadata": {"resourceVersion": version}, "status": status})),
    )
    .await
}

/// The list is merged by uid, so the pods that share a claim do not conflict with one another.
async fn reserve(
    api: &Api<ResourceClaim>,
    claim: &ResourceClaim,
    consumer: &Value,
) -> Result<(), String> {
    let key = claim.key();
    let patch = Patch::Strategic(
        json!({"metadata": {"uid": claim.uid()}, "status": {"reservedFor": [consumer]}}),
    );
    let reserved = api.patch_status(&key.name, &patch).await;
    let reserved = reserved.map_err(|error| format!("add reservation to claim {key}: {error}"))?;
    let nodes = |claim| allocation_of(claim).map(|allocation| &allocation.node_selector);
    match nodes(&reserved) == nodes(claim) {
        true => Ok(()),
        false => Err(format!(
            "claim {key} got allocated elsewhere in the meantime"
        )),
    }
}
