//! What to do next about a claim.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::storage::{
    capacity, claim_of, class_of_claim, is_kept_for, mismatches, request, volume_name,
    waits_for_consumer,
};
use keelson_volumes::storage::SELECTED_NODE;

use crate::objects::meta;
use crate::objects::storage::Notice;

#[derive(Debug, PartialEq)]
pub enum Step {
    /// Let the two know of each other.
    Bind(Arc<PersistentVolume>),
    /// Its volume is gone for good.
    Lose(Notice),
    /// Give it the class of claims that name none.
    Classify(String),
    /// Ask this provisioner for a volume.
    Provision(String),
    Wait(Option<Notice>),
}

/// A claim without a volume, and what there is for it.
pub struct Search<'a> {
    pub claim: &'a PersistentVolumeClaim,
    /// The class that it names, if there is one of the name.
    pub class: Option<&'a StorageClass>,
    /// The class of claims that name none.
    pub default_class: Option<&'a str>,
    /// The best volume of those that may be had now.
    pub found: Option<Arc<PersistentVolume>>,
    /// The pods that use the claim and have no node yet.
    pub waiting_pods: &'a [String],
}

/// The user did not say which volume.
pub fn seek(search: &Search<'_>) -> Step {
    if let Some(volume) = &search.found {
        return Step::Bind(volume.clone());
    }
    let class = class_of_claim(search.claim);
    if let (None, Some(default)) = (class, search.default_class) {
        return Step::Classify(default.to_owned());
    }
    let is_placed = meta::annotation(&search.claim.metadata, SELECTED_NODE).is_some();
    if search.class.is_some_and(waits_for_consumer) && !is_placed {
        return Step::Wait(Some(waits_for_a_pod(search.waiting_pods)));
    }
    let Some(class) = class.filter(|class| !class.is_empty()) else {
        let message = "no persistent volumes available for this claim and no storage class is set";
        return Step::Wait(Some(Notice::normal("FailedBinding", message)));
    };
    let failed = |why| Step::Wait(Some(Notice::warning("ProvisioningFailed", why)));
    match search.class.map(|class| class.provisioner.as_str()) {
        None => failed(format!("storageclass.storage.k8s.io {class:?} not found")),
        // What upstream had built in once.
        Some(provisioner) if provisioner.starts_with("kubernetes.io/") => {
            failed(format!("no volume plugin matched name: {provisioner}"))
        }
        Some(provisioner) => Step::Provision(provisioner.to_owned()),
    }
}

fn waits_for_a_pod(pods: &[String]) -> Notice {
    match pods {
        [] => Notice::normal(
            "WaitForFirstConsumer",
            "waiting for first consumer to be created before binding",
        ),
        [pod] => Notice::normal(
            "WaitForPodScheduled",
            format!("waiting for pod {pod} to be scheduled"),
        ),
        pods => Notice::normal(
            "WaitForPodScheduled",
            format!("waiting for pods {} to be scheduled", pods.join(",")),
        ),
    }
}

/// The user named a volume.
pub fn take(claim: &PersistentVolumeClaim, volume: Option<&Arc<PersistentVolume>>) -> Step {
    let Some(volume) = volume else {
        return Step::Wait(None);
    };
    let name = meta::name(&volume.metadata);
    if is_kept_for(volume, claim) {
        return Step::Bind(volume.clone());
    }
    if claim_of(volume).is_some() {
        let message = format!("volume {name:?} already bound to a different claim.");
        return Step::Wait(Some(Notice::warning("FailedBinding", message)));
    }
    match mismatches(volume, claim).next() {
        None => Step::Bind(volume.clone()),
        Some(why) => {
            let message = format!("Cannot bind to requested volume {name:?}: {why}");
            Step::Wait(Some(Notice::warning("VolumeMismatch", message)))
        }
    }
}

/// The claim had its volume before.
pub fn keep(claim: &PersistentVolumeClaim, volume: Option<&Arc<PersistentVolume>>) -> Step {
    let lost = |reason, message| Step::Lose(Notice::warning(reason, message));
    let Some(volume) = volume else {
        let message = match volume_name(claim) {
            None => {
                "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!"
            }
            Some(_) => "Bound claim has lost its PersistentVolume. Data on the volume is lost!",
        };
        return lost("ClaimLost", message);
    };
    match claim_of(volume) {
        Some(other) if other.uid != claim.metadata.uid => lost(
            "ClaimMisbound",
            "Two claims are bound to the same volume, this one is bound incorrectly",
        ),
        _ => Step::Bind(volume.clone()),
    }
}

/// A bound claim asks for more than its volume has, and no resizer has taken that up.
pub fn awaited_growth(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Option<Notice> {
    let status = claim
        .status
        .as_ref()
        .filter(|status| status.phase.as_deref() == Some("Bound"))?;
    let is_taken_up = status
        .conditions
        .iter()
        .flatten()
        .any(|condition| condition.type_ == "Resizing");
    (!is_taken_up && request(claim) > capacity(volume)).then(|| {
        Notice::normal(
            "ExternalExpanding",
            "waiting for an external controller to expand this PVC",
        )
    })
}

#[cfg(test)]
mod tests;
