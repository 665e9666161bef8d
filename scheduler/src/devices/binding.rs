//! Binding conditions (KEP-5007): a device that has to be attached or programmed first keeps its
//! pod unbound until it is ready.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::resource::v1::ResourceClaim;
use keelson_client::Cached;

use crate::cluster::allocation_of;

/// Upstream's default for how long after the allocation the devices must be ready.
const TIMEOUT: SignedDuration = SignedDuration::from_mins(10);

/// Returns true if all binding conditions of the claim's devices hold. After an error the claim has
/// to be allocated anew.
pub fn is_ready(claim: &ResourceClaim, now: Timestamp) -> Result<bool, String> {
    let Some(allocation) = allocation_of(claim) else {
        return Ok(true);
    };
    let mut is_ready = true;
    for result in allocation
        .devices
        .iter()
        .flat_map(|devices| devices.results.iter().flatten())
    {
        let Some(awaited) = &result.binding_conditions else {
            continue;
        };
        let id = (
            &result.driver,
            &result.pool,
            &result.device,
            &result.share_id,
        );
        let mut statuses = claim
            .status
            .iter()
            .flat_map(|status| status.devices.iter().flatten());
        let status =
            statuses.find(|one| (&one.driver, &one.pool, &one.device, &one.share_id) == id);
        let conditions = status
            .and_then(|status| status.conditions.as_deref())
            .unwrap_or_default();
        let holding = |name: &String| {
            conditions
                .iter()
                .find(|one| one.type_ == *name && one.status == "True")
        };
        if let Some(failure) = result
            .binding_failure_conditions
            .iter()
            .flatten()
            .find_map(holding)
        {
            let (name, reason, message) = (claim.key().name, &failure.reason, &failure.message);
            return Err(format!(
                "device binding failed: claim={name}, reason={reason}, message={message:?}"
            ));
        }
        is_ready &= awaited.iter().all(|name| holding(name).is_some());
    }
    if !is_ready
        && allocation
            .allocation_timestamp
            .as_ref()
            .is_none_or(|time| now.duration_since(time.0) > TIMEOUT)
    {
        return Err(format!(
            "device binding timeout: claim={}",
            claim.key().name
        ));
    }
    Ok(is_ready)
}
