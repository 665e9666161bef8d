//! Which volumes do for a claim: the rules that the controllers, the scheduler and the node agents
//! have to agree about.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim, Volume,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource;
use keelson_formats::quantity::Quantity;
use keelson_volumes::storage::{BETA_CLASS, BETA_DEFAULT_CLASS, BIND_COMPLETED, DEFAULT_CLASS};

use crate::object::annotation;
use crate::{labels, placement};

const STORAGE: &str = "storage";

/// The class that a claim names, if it names one: the empty one means that none is wanted.
pub fn class_of_claim(claim: &PersistentVolumeClaim) -> Option<&str> {
    let field = || claim.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&claim.metadata, BETA_CLASS).or_else(field)
}

pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    let field = || volume.spec.as_ref()?.storage_class_name.as_deref();
    annotation(&volume.metadata, BETA_CLASS)
        .or_else(field)
        .unwrap_or_default()
}

/// The class of claims that name none: the youngest that says that it is it.
pub fn default_class<'c>(
    classes: impl Iterator<Item = &'c Arc<StorageClass>>,
) -> Option<&'c Arc<StorageClass>> {
    let says_so = |class: &&Arc<StorageClass>| {
        [DEFAULT_CLASS, BETA_DEFAULT_CLASS]
            .iter()
            .any(|key| annotation(&class.metadata, key) == Some("true"))
    };
    classes.filter(says_so).min_by_key(|class| {
        let made = class
            .metadata
            .creation_timestamp
            .as_ref()
            .map(|time| time.0);
        (Reverse(made), class.metadata.name.clone())
    })
}

/// Whether volumes of the class wait for the first pod that uses them.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Whether the claim has its volume.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim).is_some() && annotation(&claim.metadata, BIND_COMPLETED).is_some()
}

/// The volume that the claim has, or asks for.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim
        .spec
        .as_ref()?
        .volume_name
        .as_deref()
        .filter(|name| !name.is_empty())
}

pub fn claim_of(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Whether the volume is bound to the claim, or kept for a claim of its name.
pub fn is_kept_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim_of(volume).is_some_and(|kept| {
        let uid = kept.uid.as_deref().filter(|uid| !uid.is_empty());
        kept.name == claim.metadata.name
            && kept.namespace == claim.metadata.namespace
            && uid.is_none_or(|uid| claim.metadata.uid.as_deref() == Some(uid))
    })
}

/// Whether the volume can be used on the node with these labels.
pub fn is_reachable<'n>(
    volume: &PersistentVolume,
    label: impl Fn(&str) -> Option<&'n str>,
) -> bool {
    let affinity = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    required.is_none_or(|required| {
        required
            .node_selector_terms
            .iter()
            .any(|term| placement::matches_term(term, None, &label))
    })
}

fn storage(amounts: Option<&BTreeMap<String, resource::Quantity>>) -> Quantity {
    amounts
        .and_then(|amounts| amounts.get(STORAGE)?.0.parse().ok())
        .unwrap_or_default()
}

/// What the claim asks for.
pub fn request(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    storage(resources.and_then(|resources| resources.requests.as_ref()))
}

pub fn capacity(volume: &PersistentVolume) -> Quantity {
    storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

/// Why a volume is not what a claim asks for, in upstream's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    #[error("the volume is marked for deletion")]
    Leaving,
    #[error("requested PV is too small")]
    Size,
    #[error("storageClassName does not match")]
    Class,
    #[error("volumeAttributesClassName does not match")]
    AttributesClass,
    #[error("incompatible volumeMode")]
    VolumeMode,
    #[error("incompatible accessMode")]
    AccessMode,
}

/// All that speaks against the two.
pub fn mismatches(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> impl Iterator<Item = Mismatch> {
    let (offer, wanted) = (volume.spec.as_ref(), claim.spec.as_ref());
    let text =
        |field: Option<&Option<String>>| field.and_then(|field| field.clone()).unwrap_or_default();
    let is_block = |field| text(field) == "Block";
    let offered = offer
        .and_then(|offer| offer.access_modes.as_deref())
        .unwrap_or_default();
    let mut requested = wanted
        .iter()
        .flat_map(|wanted| wanted.access_modes.iter().flatten());
    let attributes = (
        text(offer.map(|offer| &offer.volume_attributes_class_name)),
        text(wanted.map(|wanted| &wanted.volume_attributes_class_name)),
    );
    let block = (
        is_block(offer.map(|offer| &offer.volume_mode)),
        is_block(wanted.map(|wanted| &wanted.volume_mode)),
    );
    let table = [
        (
            volume.metadata.deletion_timestamp.is_some(),
            Mismatch::Leaving,
        ),
        (capacity(volume) < request(claim), Mismatch::Size),
        (
            class_of_volume(volume) != class_of_claim(claim).unwrap_or_default(),
            Mismatch::Class,
        ),
        (attributes.0 != attributes.1, Mismatch::AttributesClass),
        (block.0 != block.1, Mismatch::VolumeMode),
        (
            !requested.all(|mode| offered.contains(mode)),
            Mismatch::AccessMode,
        ),
    ];
    table
        .into_iter()
        .filter_map(|(speaks, mismatch)| speaks.then_some(mismatch))
}

/// The volume that is kept for the claim, or else the smallest free one that does, of those with
/// the fewest access modes. `is_free` adds what the caller knows of volumes that nobody has yet.
pub fn best_match<'v>(
    claim: &PersistentVolumeClaim,
    volumes: impl Iterator<Item = &'v Arc<PersistentVolume>>,
    is_free: impl Fn(&PersistentVolume) -> bool,
) -> Option<&'v Arc<PersistentVolume>> {
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector = selector.map(|selector| labels::selector(Some(selector)));
    let is_selected = |volume: &PersistentVolume| {
        selector
            .as_ref()
            .is_none_or(|selector| selector.matches(&volume.metadata.labels.as_ref()))
    };
    let is_available = |volume: &PersistentVolume| {
        volume
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref())
            == Some("Available")
    };
    let mut best = None;
    for volume in volumes {
        if is_kept_for(volume, claim) {
            // Class and access modes were checked by whoever keeps it.
            if mismatches(volume, claim)
                .all(|mismatch| matches!(mismatch, Mismatch::Class | Mismatch::AccessMode))
            {
                return Some(volume);
            }
        } else if claim_of(volume).is_none()
            && is_available(volume)
            && is_free(volume)
            && is_selected(volume)
            && mismatches(volume, claim).next().is_none()
        {
            let modes = volume
                .spec
                .as_ref()
                .and_then(|spec| spec.access_modes.as_ref())
                .map_or(0, Vec::len);
            let rank = (modes, capacity(volume));
            if best.is_none_or(|(least, _)| rank < least) {
                best = Some((rank, volume));
            }
        }
    }
    best.map(|(_, volume)| volume)
}

/// The claim behind a volume of a pod: the one that it names, or the one that is made for it.
pub fn claim_behind(pod: &str, volume: &Volume) -> Option<String> {
    match &volume.persistent_volume_claim {
        Some(source) => Some(source.claim_name.clone()),
        None => volume
            .ephemeral
            .as_ref()
            .map(|_| ephemeral_claim(pod, &volume.name)),
    }
}

/// The name of the claim that is made for an ephemeral volume.
pub fn ephemeral_claim(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}

#[cfg(test)]
mod tests {
    use keelson_objects::value::merge_patch;
    use serde_json::{Value, json};

    use super::*;

    fn volume(name: &str, size: &str, change: Value) -> Arc<PersistentVolume> {
        let mut volume = json!({
            "metadata": {"name": name, "labels": {"name": name}},
            "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"},
            "status": {"phase": "Available"},
        });
        merge_patch(&mut volume, &change);
        Arc::new(serde_json::from_value(volume).expect("a volume"))
    }

    fn claim(size: &str, more: Value) -> PersistentVolumeClaim {
        let mut claim = json!({
            "metadata": {"name": "data", "namespace": "default", "uid": "1"},
            "spec": {"resources": {"requests": {"storage": size}}, "accessModes": ["ReadWriteOnce"], "storageClassName": "c"},
        });
        merge_patch(&mut claim, &more);
        serde_json::from_value(claim).expect("a claim")
    }

    #[test]
    fn the_smallest_that_does_is_taken() {
        let kept = |uid: &str| json!({"spec": {"claimRef": {"name": "data", "namespace": "default", "uid": uid}}});
        let volumes = [
            volume("large", "10Gi", json!({})),
            volume("small", "1Gi", json!({})),
            volume("right", "5Gi", json!({})),
            volume(
                "shared",
                "4Gi",
                json!({"spec": {"accessModes": ["ReadWriteOnce", "ReadOnlyMany"]}}),
            ),
            volume("other", "4Gi", json!({"spec": {"storageClassName": "d"}})),
            volume("raw", "4Gi", json!({"spec": {"volumeMode": "Block"}})),
            volume("taken", "4Gi", json!({"status": {"phase": "Released"}})),
            volume("foreign", "4Gi", kept("2")),
            volume(
                "leaving",
                "4Gi",
                json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
            ),
        ];
        let found = |claim: &PersistentVolumeClaim| {
            best_match(claim, volumes.iter(), |_| true)
                .and_then(|volume| volume.metadata.name.clone())
        };
        assert_eq!(found(&claim("4Gi", json!({}))).as_deref(), Some("right"));
        assert_eq!(found(&claim("11Gi", json!({}))), None);
        assert_eq!(
            found(&claim(
                "4Gi",
                json!({"spec": {"accessModes": ["ReadOnlyMany"]}})
            ))
            .as_deref(),
            Some("shared")
        );
        let selected = json!({"spec": {"selector": {"matchLabels": {"name": "large"}}}});
        assert_eq!(found(&claim("4Gi", selected)).as_deref(), Some("large"));
        let kept = volume("kept", "4Gi", kept(""));
        let with_kept = [volumes[2].clone(), kept];
        let found = best_match(&claim("4Gi", json!({})), with_kept.iter(), |_| false);
        assert_eq!(
            found.and_then(|volume| volume.metadata.name.as_deref()),
            Some("kept")
        );
    }

    #[test]
    fn a_volume_is_where_its_affinity_says() {
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]}]});
        let affinity =
            json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
        let bound = volume("v", "1Gi", affinity);
        assert!(is_reachable(&bound, |_| Some("a")) && !is_reachable(&bound, |_| Some("b")));
        assert!(is_reachable(&volume("v", "1Gi", json!({})), |_| None));
    }
}
