//! What a binding changes on either side: the volume first, so that a claim never has a volume that
//! does not know it.

use k8s_openapi::api::core::v1::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::storage::{claim_of, is_kept_for, volume_name};
use keelson_client::{Patch, reference};
use keelson_volumes::storage::{
    BETA_PROVISIONER, BIND_COMPLETED, BOUND_BY_CONTROLLER, PROVISIONER,
};
use serde_json::{Value, json};

use super::volumes;
use crate::objects::meta;

/// A merge patch on the condition that the object still has this version.
fn patch(metadata: &ObjectMeta, mut change: Value) -> Patch {
    change["metadata"]["resourceVersion"] = json!(metadata.resource_version);
    Patch::Merge(change)
}

/// Makes the volume know its claim; nothing if it does.
pub fn of_volume(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Patch> {
    let knows = |known: &ObjectReference| {
        known.name == claim.metadata.name
            && known.namespace == claim.metadata.namespace
            && known.uid == claim.metadata.uid
    };
    if claim_of(volume).is_some_and(knows) {
        return None;
    }
    let mut change = json!({"spec": {"claimRef": reference(claim)}});
    if !is_kept_for(volume, claim) {
        change["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
    }
    Some(patch(&volume.metadata, change))
}

/// Makes the claim know its volume; nothing if it does.
pub fn of_claim(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Patch> {
    let volume = meta::name(&volume.metadata);
    let is_named = volume_name(claim) == Some(volume);
    if is_named && meta::annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        return None;
    }
    let mut change = json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}});
    if !is_named {
        change["spec"]["volumeName"] = volume.into();
        change["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
    }
    Some(patch(&claim.metadata, change))
}

/// The status of a claim in this phase, with what it has of its volume.
pub fn status(
    claim: &PersistentVolumeClaim,
    phase: &str,
    volume: Option<&PersistentVolume>,
) -> PersistentVolumeClaimStatus {
    let before = claim.status.clone().unwrap_or_default();
    let is_new = before.phase.as_deref() != Some(phase);
    let volume = volume.and_then(|volume| volume.spec.as_ref());
    let mut status = PersistentVolumeClaimStatus {
        phase: Some(phase.to_owned()),
        ..before
    };
    status.access_modes = volume.and_then(|volume| volume.access_modes.clone());
    // Once it is bound, size and attributes are for those who change them to report.
    if is_new || volume.is_none() {
        status.capacity = volume.and_then(|volume| volume.capacity.clone());
        status.current_volume_attributes_class_name =
            volume.and_then(|volume| volume.volume_attributes_class_name.clone());
    }
    status
}

pub fn phase(volume: &PersistentVolume, phase: &str, message: &str) -> Option<Patch> {
    let change = json!({"status": {"phase": phase, "message": Some(message).filter(|message| !message.is_empty())}});
    (volumes::phase(volume) != phase).then(|| patch(&volume.metadata, change))
}

/// Gives the volume up; one that the user keeps for a claim stays kept for its name.
pub fn release(volume: &PersistentVolume) -> Patch {
    let change = match volumes::was_bound_by_controller(volume) {
        true => {
            json!({"metadata": {"annotations": {BOUND_BY_CONTROLLER: null}}, "spec": {"claimRef": null}})
        }
        false => json!({"spec": {"claimRef": {"uid": null, "resourceVersion": null}}}),
    };
    patch(&volume.metadata, change)
}

pub fn class(claim: &PersistentVolumeClaim, class: &str) -> Patch {
    patch(
        &claim.metadata,
        json!({"spec": {"storageClassName": class}}),
    )
}

/// Says on the claim who is to make its volume; nothing if that is said.
pub fn provisioner(claim: &PersistentVolumeClaim, provisioner: &str) -> Option<Patch> {
    let keys = [PROVISIONER, BETA_PROVISIONER];
    let is_said = keys
        .iter()
        .all(|key| meta::annotation(&claim.metadata, key) == Some(provisioner));
    let change = json!({"metadata": {"annotations": {PROVISIONER: provisioner, BETA_PROVISIONER: provisioner}}});
    (!is_said).then(|| patch(&claim.metadata, change))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_say_so_once() {
        let claim = json!({"metadata": {"name": "c", "namespace": "n", "uid": "1", "resourceVersion": "5"}, "spec": {}});
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
        let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"]}});
        let mut volume: PersistentVolume = serde_json::from_value(volume).expect("a volume");

        let Some(Patch::Merge(change)) = of_volume(&volume, &claim) else {
            panic!("it does not know the claim yet")
        };
        assert_eq!(
            change["metadata"]["annotations"][BOUND_BY_CONTROLLER],
            "yes"
        );
        volume.spec.get_or_insert_default().claim_ref =
            serde_json::from_value(change["spec"]["claimRef"].clone()).ok();
        assert!(of_volume(&volume, &claim).is_none());

        let Some(Patch::Merge(change)) = of_claim(&claim, &volume) else {
            panic!("it does not know the volume yet")
        };
        assert_eq!(
            (
                &change["spec"]["volumeName"],
                &change["metadata"]["resourceVersion"]
            ),
            (&"v".into(), &"5".into())
        );

        let bound = status(&claim, "Bound", Some(&volume));
        let size = |status: &PersistentVolumeClaimStatus| {
            status
                .capacity
                .as_ref()
                .map(|size| size["storage"].0.clone())
        };
        assert_eq!(size(&bound).as_deref(), Some("2Gi"));
        let mut grown = claim.clone();
        grown.status = Some(bound);
        volume.spec.get_or_insert_default().capacity = None;
        assert_eq!(
            size(&status(&grown, "Bound", Some(&volume))).as_deref(),
            Some("2Gi"),
            "it is for others to change"
        );
        assert_eq!(size(&status(&grown, "Pending", None)), None);
    }
}
