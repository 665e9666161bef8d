//! PersistentVolumeClaims and PersistentVolumes.

use keelson_objects::meta;
use keelson_objects::quantity::Quantity;
use keelson_objects::storage::damage::{DATA_IS_GONE, DATA_LOST, DATA_PRESENT, RECOVER_VOLUME};
use keelson_process::terminal::quoted;
use serde_json::Value;

use super::configuration::missing;
use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{Ref, Resource, VOLUMES, between, duration, listed, phase};
use crate::view::{Lookup, parsed};

const CLASSES: Resource = ("storage.k8s.io", "storageclasses");
/// Seconds that a provisioner may take.
const PROVISIONING: i64 = 20;

pub fn claim(inquiry: &Inquiry, claim: &Value) -> Finding {
    let (this, spec) = (Ref::of(claim), claim.sub("spec"));
    let (class, volume) = (spec.text("storageClassName"), spec.text("volumeName"));
    if phase(claim) == "Bound" {
        return Finding::new("is bound", lost_data(inquiry, claim, volume));
    }
    let state = format!("is {}", phase(claim));
    if !volume.is_empty() && (phase(claim) == "Lost" || matches!(inquiry.get(VOLUMES, "", volume), Lookup::Missing)) {
        return Finding::new(
            state,
            [missing(inquiry, VOLUMES, Ref::new("PersistentVolume", "", volume), &this.to_string())],
        );
    }
    let events = inquiry.events(claim);
    let Some(event) = events.first() else { return Finding::fine(state) };
    let recorded = event.text("message");
    let cause = match event.text("reason") {
        "WaitForFirstConsumer" | "WaitForPodScheduled" => {
            return Finding::fine("gets its volume when a pod that uses it gets a node");
        }
        "ProvisioningFailed" if recorded.starts_with("storageclass") && recorded.ends_with("not found") => {
            let is_there = inquiry.get(CLASSES, "", class).found().is_some();
            (!is_there).then(|| missing(inquiry, CLASSES, Ref::new("StorageClass", "", class), &this.to_string()))
        }
        "ExternalProvisioning" => {
            let failed = events.iter().find(|event| event.text("reason") == "ProvisioningFailed");
            let (age, provisioner) = (
                inquiry.age(event.text("firstTimestamp")),
                between(recorded, "provisioner '", "'").unwrap_or("of its class"),
            );
            let silent = || {
                let message =
                    format!("the provisioner {provisioner} has not made a volume for {this} in {}", duration(age));
                Cause::new(
                    "NoProvisioner",
                    this.clone(),
                    message,
                    "install or repair that provisioner, or use another StorageClass",
                )
                .keyed(provisioner)
                .advisory(age < PROVISIONING)
            };
            failed.map(|failed| not_provisioned(&this, failed)).or_else(|| (age >= 3).then(silent))
        }
        _ if event.text("type") == "Warning" || event.text("reason") == "FailedBinding" => {
            let mut cause = not_provisioned(&this, event);
            cause
                .details
                .extend(parsed(&inquiry.entries_if_allowed(VOLUMES, "")).filter_map(|it| misfit(&it, spec)).take(5));
            Some(cause)
        }
        _ => None,
    };
    Finding::new(state, cause)
}

/// Why a volume that is not in use does not do for a claim with this spec.
fn misfit(volume: &Value, claim: &Value) -> Option<String> {
    let own = Some(volume.sub("spec")).filter(|_| phase(volume) != "Bound")?;
    let (size, wanted) = (own.sub("capacity").text("storage"), claim.at(&["resources", "requests"]).text("storage"));
    let why = if own.text("storageClassName") != claim.text("storageClassName") {
        format!("has the class {:?}, and the claim {:?}", own.text("storageClassName"), claim.text("storageClassName"))
    } else if phase(volume) == "Released" {
        "is Released: it is kept for a claim that was deleted, until its spec.claimRef is removed".to_owned()
    } else if size.parse::<Quantity>().ok() < wanted.parse().ok() {
        format!("has {size}, and the claim asks for {wanted}")
    } else if claim.strings("accessModes").any(|mode| own.strings("accessModes").all(|it| it != mode)) {
        format!("has only the access modes {}", listed(own.strings("accessModes")))
    } else if own.text("volumeMode") != claim.text("volumeMode") {
        format!("has the volumeMode {}", own.text("volumeMode"))
    } else {
        format!("is reserved for the claim {}", own.sub("claimRef").sub("name").as_str()?)
    };
    Some(format!("{} {why}", Ref::of(volume)))
}

fn not_provisioned(claim: &Ref, event: &Value) -> Cause {
    let next =
        "set a storageClassName that can provide it, or create a PersistentVolume of its class, size and access modes";
    Cause::new("NoVolume", claim.clone(), format!("{claim} gets no volume: {}", event.text("message")), next)
}

/// Of a claim or a volume, by the newest event that tells.
fn lost_data(inquiry: &Inquiry, object: &Value, volume: &str) -> Option<Cause> {
    let newest =
        inquiry.events(object).into_iter().find(|event| [DATA_LOST, DATA_PRESENT].contains(&event.text("reason")));
    newest.filter(|event| event.text("reason") == DATA_LOST).map(|event| data_lost(object, volume, &event))
}

/// Of a pod that has not started a container since it last missed a volume's data.
pub fn waits_for_lost_data(inquiry: &Inquiry, pod: &Value) -> Option<Cause> {
    let tells = |event: &Value| event.text("reason") == "Started" || event.text("message").contains(DATA_IS_GONE);
    let event = inquiry.events(pod).into_iter().find(tells).filter(|event| event.text("reason") == "FailedMount")?;
    Some(data_lost(pod, between(event.text("message"), "volume \"", "\"")?, &event))
}

fn data_lost(object: &Value, volume: &str, event: &Value) -> Cause {
    let path = between(event.text("message"), "the directory ", " is missing").unwrap_or("its directory");
    let message = format!("the data of the PersistentVolume {volume} is gone: {path} is missing on its node");
    Cause::new(DATA_LOST, Ref::of(object), message, RECOVER_VOLUME.replace("NAME", volume)).keyed(volume)
}

pub fn volume(inquiry: &Inquiry, volume: &Value) -> Finding {
    let this = Ref::of(volume);
    let cause = match phase(volume) {
        "Bound" => lost_data(inquiry, volume, meta::name(volume)),
        "Failed" => {
            let message = format!("{this} cannot be reclaimed: {}", volume.sub("status").text("message"));
            Some(Cause::new("ReclaimFailed", this, message, "remove its data yourself, and delete it"))
        }
        "Released" if volume.sub("spec").text("persistentVolumeReclaimPolicy") == "Retain" => {
            let next = format!(
                r#"to offer it again with its data: kubectl patch pv {} -p '{{"spec":{{"claimRef":null}}}}'"#,
                quoted(meta::name(volume))
            );
            Some(
                Cause::new("Released", this.clone(), format!("{this} is kept for a claim that was deleted"), next)
                    .advisory(true),
            )
        }
        _ => None,
    };
    Finding::new(format!("is {}", phase(volume)), cause)
}
