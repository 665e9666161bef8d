//! What to do next about a volume.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use keelson_client::storage::{Mismatch, claim_of, mismatches, volume_name};
use keelson_volumes::storage::{BOUND_BY_CONTROLLER, PROVISIONED_BY};

use crate::objects::meta;
use crate::objects::storage::Notice;

#[derive(Debug, PartialEq)]
pub enum Step {
    /// It is for whoever asks, or for the claim that it is kept for.
    Offer,
    /// It has its claim.
    Confirm,
    /// Its claim is to take it.
    AskClaim,
    /// Its claim cannot take it, and both are told.
    Refuse,
    /// Its claim is gone.
    Release,
    /// Its claim has another volume: let go of it.
    Unbind,
}

pub fn phase(volume: &PersistentVolume) -> &str {
    volume
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref())
        .unwrap_or_default()
}

fn policy(volume: &PersistentVolume) -> &str {
    let policy = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or_default()
}

/// Whether a claim has the volume, or had it: it is more than kept for one.
pub fn is_taken(volume: &PersistentVolume) -> bool {
    claim_of(volume).is_some_and(|claim| claim.uid.as_deref().is_some_and(|uid| !uid.is_empty()))
}

/// `claim` is the one that the volume names, if it still exists.
pub fn plan(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Step {
    if !is_taken(volume) {
        return Step::Offer;
    }
    let Some(claim) = claim else {
        return Step::Release;
    };
    match volume_name(claim) {
        None if mismatches(volume, claim).any(|mismatch| mismatch == Mismatch::VolumeMode) => {
            Step::Refuse
        }
        None => Step::AskClaim,
        Some(name) if name == meta::name(&volume.metadata) => Step::Confirm,
        // It was made for this claim, and so nobody else can want it.
        Some(_)
            if meta::annotation(&volume.metadata, PROVISIONED_BY).is_some()
                && policy(volume) == "Delete" =>
        {
            Step::Release
        }
        Some(_) => Step::Unbind,
    }
}

/// Whether the binding that is given up was the controller's own: a volume that a user keeps for a
/// claim stays kept.
pub fn was_bound_by_controller(volume: &PersistentVolume) -> bool {
    meta::annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_some()
}

/// Why a released volume cannot be reclaimed as it should be; nothing where it stays as it is, or
/// where it is for somebody else to remove.
pub fn failure_to_reclaim(volume: &PersistentVolume) -> Option<Notice> {
    let name = meta::name(&volume.metadata);
    let is_external = meta::annotation(&volume.metadata, PROVISIONED_BY)
        .is_some_and(|by| !by.starts_with("kubernetes.io/"))
        || volume.spec.as_ref().is_some_and(|spec| spec.csi.is_some());
    match policy(volume) {
        "Retain" => None,
        "Delete" if is_external => None,
        "Delete" => {
            let why = "no deletable volume plugin matched";
            let message = format!("error getting deleter volume plugin for volume {name:?}: {why}");
            Some(Notice::warning("VolumeFailedDelete", message))
        }
        "Recycle" => Some(Notice::warning(
            "VolumeFailedRecycle",
            "No recycler plugin found for the volume!",
        )),
        _ => {
            let message = "Volume has unrecognized PersistentVolumeReclaimPolicy";
            Some(Notice::warning("VolumeUnknownReclaimPolicy", message))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixtures::object;

    fn volume(claim: Value, annotations: Value, policy: &str) -> PersistentVolume {
        let spec = json!({"claimRef": claim, "persistentVolumeReclaimPolicy": policy});
        object(json!({"metadata": {"name": "v", "annotations": annotations}, "spec": spec}))
    }

    fn claim(volume: &str, mode: &str) -> PersistentVolumeClaim {
        object(
            json!({"metadata": {"uid": "1"}, "spec": {"volumeName": volume, "volumeMode": mode}}),
        )
    }

    #[test]
    fn a_volume_follows_its_claim() {
        let (kept, taken) = (json!({"name": "c"}), json!({"name": "c", "uid": "1"}));
        let (ours, none) = (json!({PROVISIONED_BY: "x"}), json!({}));
        let table = [
            (Value::Null, &none, "Retain", None, Step::Offer),
            (kept, &none, "Retain", None, Step::Offer),
            (taken.clone(), &none, "Retain", None, Step::Release),
            (
                taken.clone(),
                &none,
                "Retain",
                Some(claim("", "Filesystem")),
                Step::AskClaim,
            ),
            (
                taken.clone(),
                &none,
                "Retain",
                Some(claim("", "Block")),
                Step::Refuse,
            ),
            (
                taken.clone(),
                &none,
                "Retain",
                Some(claim("v", "Filesystem")),
                Step::Confirm,
            ),
            (
                taken.clone(),
                &none,
                "Delete",
                Some(claim("w", "Filesystem")),
                Step::Unbind,
            ),
            (
                taken,
                &ours,
                "Delete",
                Some(claim("w", "Filesystem")),
                Step::Release,
            ),
        ];
        for (reference, annotations, policy, claim, expected) in table {
            let volume = volume(reference, annotations.clone(), policy);
            assert_eq!(
                plan(&volume, claim.as_ref()),
                expected,
                "{volume:?} {claim:?}"
            );
        }
    }

    #[test]
    fn what_nobody_can_remove_is_said() {
        let reason = |annotations, policy| {
            failure_to_reclaim(&volume(Value::Null, annotations, policy))
                .map(|notice| notice.reason)
        };
        assert_eq!(reason(json!({}), "Retain"), None);
        assert_eq!(
            reason(json!({PROVISIONED_BY: "example.com/disks"}), "Delete"),
            None
        );
        assert_eq!(reason(json!({}), "Delete"), Some("VolumeFailedDelete"));
        assert_eq!(reason(json!({}), "Recycle"), Some("VolumeFailedRecycle"));
        assert_eq!(
            reason(json!({}), "Burn"),
            Some("VolumeUnknownReclaimPolicy")
        );
    }
}
