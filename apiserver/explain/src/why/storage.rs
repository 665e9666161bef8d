//! PersistentVolumeClaims and PersistentVolumes.

use keelson_objects::meta;
use keelson_objects::quantity::Quantity;
use keelson_objects::selector::label::Selector;
use keelson_objects::storage::damage::{DATA_IS_GONE, DATA_LOST, DATA_PRESENT, RECOVER_VOLUME};
use keelson_objects::storage::{PROVISIONED_BY, SELECTED_NODE, directories, sized};
use keelson_process::terminal::quoted;
use serde_json::Value;

use super::configuration::missing;
use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{PODS, Ref, Resource, VOLUMES, between, claims_of, duration, listed, node_of, phase};
use crate::view::{Lookup, parsed};

const CLASSES: Resource = ("storage.k8s.io", "storageclasses");
/// Seconds that a provisioner may take.
const PROVISIONING: i64 = 20;
/// Seconds within which a volume and a claim count as made for each other.
const TOGETHER: i64 = 300;

pub fn claim(inquiry: &Inquiry, claim: &Value) -> Finding {
    let (this, spec) = (Ref::of(claim), claim.sub("spec"));
    let (class, volume) = (spec.text("storageClassName"), spec.text("volumeName"));
    if phase(claim) == "Bound" {
        let passed_over = || inquiry.is_direct.then(|| passed_over(inquiry, claim))?;
        let finding = Finding::new("is bound", lost_data(inquiry, claim, volume).or_else(passed_over));
        return super::standbys::of_claim(inquiry, claim, finding);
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
            // The provisioner of images says before a node is chosen that no node or no data source will do.
            let is_obstacle = |event: &&Value| {
                event.text("reason") == "ProvisioningFailed"
                    && event.sub("source").text("component") == sized::PROVISIONER
                    && meta::annotation(claim, sized::SOURCE_NODE).is_none()
            };
            let obstacle = events.iter().find(is_obstacle).map(|event| not_provisioned(&this, event));
            return Finding::new(
                "gets its volume when a pod that uses it gets a node",
                unscheduled_user(inquiry, claim).or(obstacle),
            );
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
                let next = match provisioner {
                    directories::PROVISIONER | sized::PROVISIONER => "see whether the controllers run: keelson status",
                    _ => "install or repair that provisioner, or use another StorageClass",
                };
                Cause::new("NoProvisioner", this.clone(), message, next).keyed(provisioner).advisory(age < PROVISIONING)
            };
            failed.map(|failed| not_provisioned(&this, failed)).or_else(|| (age >= 3).then(silent))
        }
        _ if event.text("type") == "Warning" || event.text("reason") == "FailedBinding" => {
            Some(not_provisioned(&this, event))
        }
        _ => None,
    };
    Finding::new(state, cause.map(|cause| with_misfits(inquiry, claim, cause)))
}

/// With `WaitForFirstConsumer` it is the scheduler that has a volume made.
fn unscheduled_user(inquiry: &Inquiry, claim: &Value) -> Option<Cause> {
    let this = Ref::of(claim);
    let is_bypassing = |pod: &Value| {
        !node_of(pod).is_empty()
            && claims_of(pod).contains(&this.name)
            && inquiry.age(meta::creation_timestamp(pod)) >= 3
            && meta::annotation(claim, SELECTED_NODE).is_none()
    };
    let pod = parsed(&inquiry.mentioning(PODS, &this.namespace, &[&this.name])).find(is_bypassing)?;
    let message = format!(
        "{this} waits for the scheduler to place its first pod (WaitForFirstConsumer), and {} skips the scheduler by its nodeName",
        Ref::of(&pod)
    );
    Some(Cause::new(
        "SchedulerSkipped",
        this,
        message,
        "use a nodeSelector on kubernetes.io/hostname instead of nodeName",
    ))
}

/// A volume without a class that was made along with a claim, which got the default class and with it a new volume.
pub fn passed_over(inquiry: &Inquiry, claim: &Value) -> Option<Cause> {
    let (this, mut spec) = (Ref::of(claim), claim.sub("spec").clone());
    let managers = claim.sub("metadata").items("managedFields");
    let is_chosen = managers.iter().any(|it| it.at(&["fieldsV1", "f:spec"]).get("f:storageClassName").is_some());
    let class = spec.as_object_mut()?.remove("storageClassName")?;
    if is_chosen || managers.is_empty() || !inquiry.may_list(VOLUMES, "") {
        return None;
    }
    let age = |object: &Value| inquiry.age(meta::creation_timestamp(object));
    let words = this.name.split('-').filter(|word| !["pv", "pvc", "volume", "claim"].contains(word));
    let is_alike = |it: &Value| {
        it.at(&["spec", "capacity", "storage"]) == spec.at(&["resources", "requests", "storage"])
            || words.clone().any(|word| meta::name(it).split('-').any(|own| own == word))
    };
    let is_meant = |it: &Value| (age(it) - age(claim)).abs() <= TOGETHER && is_alike(it) && misfit(it, &spec).is_none();
    let volume = parsed(&inquiry.mentioning(VOLUMES, "", &[r#""phase":"Available""#])).find(is_meant)?;
    let message = format!(
        "{this} names no storageClassName, so it got the default class {class} and a new volume, and not {}, which has no class",
        Ref::of(&volume)
    );
    let next = r#"if it was meant for that one, make another claim with storageClassName: "", and copy what this one has before you delete it"#;
    Some(Cause::new("DefaultClass", this, message, next).advisory(true))
}

/// Adds the volumes that may have been meant for a claim. One that it names, or the only one of its class, is the cause.
fn with_misfits(inquiry: &Inquiry, claim: &Value, mut cause: Cause) -> Cause {
    let spec = claim.sub("spec");
    let rank = |volume: &Value| match volume.sub("spec") {
        _ if meta::name(volume) == spec.text("volumeName") => 0,
        own if own.sub("claimRef").text("name") == meta::name(claim)
            && own.sub("claimRef").text("namespace") == meta::namespace(claim) =>
        {
            0
        }
        _ if meta::annotation(volume, PROVISIONED_BY).is_some() => 2,
        own if own.text("storageClassName") == spec.text("storageClassName") => 1,
        _ => 2,
    };
    let volumes = inquiry.entries_if_allowed(VOLUMES, "");
    let mut misfits: Vec<_> =
        parsed(&volumes).filter_map(|it| Some((rank(&it), misfit(&it, spec)?, offer(&it)))).collect();
    misfits.sort();
    let is_only = |rank: u8| misfits.iter().filter(|it| it.0 == rank).count() == 1;
    if misfits.first().is_some_and(|(rank, ..)| *rank < 2 && is_only(*rank)) {
        let (_, why, next) = misfits.remove(0);
        let (this, next) =
            (Ref::of(claim), next.unwrap_or("make the claim and that PersistentVolume agree".to_owned()));
        cause =
            Cause::new("NoVolume", this.clone(), format!("{this} gets no volume: {why}"), next).detail(cause.message);
    }
    cause.details.extend(misfits.into_iter().take(5).map(|(_, why, _)| why));
    cause
}

/// Why a volume that is not in use does not do for a claim with this spec.
fn misfit(volume: &Value, claim: &Value) -> Option<String> {
    let own = Some(volume.sub("spec")).filter(|_| phase(volume) != "Bound")?;
    let (size, wanted) = (own.sub("capacity").text("storage"), claim.at(&["resources", "requests"]).text("storage"));
    let why = if own.text("storageClassName") != claim.text("storageClassName") {
        format!("has the class {:?}, and the claim {:?}", own.text("storageClassName"), claim.text("storageClassName"))
    } else if phase(volume) == "Released" {
        "is Released: it is kept for a claim that was deleted, as its spec.claimRef says".to_owned()
    } else if size.parse::<Quantity>().ok() < wanted.parse().ok() {
        format!("has {size}, and the claim asks for {wanted}")
    } else if claim.strings("accessModes").any(|mode| own.strings("accessModes").all(|it| it != mode)) {
        format!("has only the access modes {}", listed(own.strings("accessModes")))
    } else if own.text("volumeMode") != claim.text("volumeMode") {
        format!("has the volumeMode {}", own.text("volumeMode"))
    } else if claim.present("selector")
        && Selector::from_value(claim.sub("selector")).is_ok_and(|it| !it.matches(volume))
    {
        "lacks the labels that the claim's selector asks for".to_owned()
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

/// For a volume that is retained. It stays reserved for a claim of the earlier name, so that no other tenant's claim gets its data.
fn offer(volume: &Value) -> Option<String> {
    let patch = r#"'{"spec":{"claimRef":{"uid":null,"resourceVersion":null}}}'"#;
    let is_kept = phase(volume) == "Released" && volume.sub("spec").text("persistentVolumeReclaimPolicy") == "Retain";
    is_kept.then(|| {
        format!(
            "to offer it with its data to a new claim {}: kubectl patch pv {} -p {patch}. For another claim, correct spec.claimRef too",
            volume.at(&["spec", "claimRef"]).text("name"),
            quoted(meta::name(volume))
        )
    })
}

pub fn volume(inquiry: &Inquiry, volume: &Value) -> Finding {
    let this = Ref::of(volume);
    let cause = match phase(volume) {
        "Bound" => lost_data(inquiry, volume, meta::name(volume)),
        "Failed" => {
            let message = format!("{this} cannot be reclaimed: {}", volume.sub("status").text("message"));
            Some(Cause::new("ReclaimFailed", this, message, "remove its data yourself, and delete it"))
        }
        _ => offer(volume).map(|next| {
            Cause::new("Released", this.clone(), format!("{this} is kept for a claim that was deleted"), next)
                .advisory(true)
        }),
    };
    Finding::new(format!("is {}", phase(volume)), cause)
}
