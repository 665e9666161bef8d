//! The PersistentVolumeClaims that a pod of a StatefulSet has for itself.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, PodSpec, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::objects::ownership::controller_reference;
use crate::objects::{Pod, meta};

fn templates(set: &StatefulSet) -> &[PersistentVolumeClaim] {
    set.spec
        .volume_claim_templates
        .as_deref()
        .unwrap_or_default()
}

fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> String {
    format!(
        "{}-{}-{ordinal}",
        meta::name(&template.metadata),
        meta::name(&set.metadata)
    )
}

pub fn claim_names(set: &StatefulSet, ordinal: i32) -> impl Iterator<Item = String> {
    templates(set)
        .iter()
        .map(move |template| claim_name(set, template, ordinal))
}

/// Puts the claims among the volumes of the pod with this ordinal, instead of volumes with their
/// names.
pub fn mount(set: &StatefulSet, ordinal: i32, spec: &mut PodSpec) {
    let templates = templates(set);
    if templates.is_empty() {
        return;
    }
    let volume = |template: &PersistentVolumeClaim| Volume {
        name: meta::name(&template.metadata).to_owned(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: claim_name(set, template, ordinal),
            read_only: None,
        }),
        ..Default::default()
    };
    let mut volumes: Vec<Volume> = templates.iter().map(volume).collect();
    let others = spec.volumes.take().into_iter().flatten();
    volumes.extend(others.filter(|other| {
        !templates
            .iter()
            .any(|one| one.metadata.name.as_ref() == Some(&other.name))
    }));
    spec.volumes = Some(volumes);
}

/// The claims of the pod with this ordinal.
pub fn claims(set: &StatefulSet, ordinal: i32) -> Vec<PersistentVolumeClaim> {
    let selector = set.spec.selector.match_labels.clone().unwrap_or_default();
    let claim = |template: &PersistentVolumeClaim| {
        let mut labels = template.metadata.labels.clone().unwrap_or_default();
        labels.extend(selector.clone());
        PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(claim_name(set, template, ordinal)),
                namespace: set.metadata.namespace.clone(),
                labels: Some(labels),
                owner_references: deletes(set, When::Deleted).then(|| {
                    vec![controller_reference(
                        &set.metadata,
                        "apps/v1",
                        "StatefulSet",
                    )]
                }),
                ..template.metadata.clone()
            },
            spec: template.spec.clone(),
            status: None,
        }
    };
    templates(set).iter().map(claim).collect()
}

#[derive(Clone, Copy)]
enum When {
    Deleted,
    Scaled,
}

fn deletes(set: &StatefulSet, when: When) -> bool {
    let policy = set.spec.persistent_volume_claim_retention_policy.as_ref();
    let policy = policy.and_then(|policy| match when {
        When::Deleted => policy.when_deleted.as_deref(),
        When::Scaled => policy.when_scaled.as_deref(),
    });
    policy == Some("Delete")
}

/// Whether the claim is on its way out, by itself or after an earlier pod of this one's name: the
/// pod has to wait for a new one.
pub fn is_leaving(set: &StatefulSet, claim: &ObjectMeta, pod: &ObjectMeta) -> bool {
    let mut owners = claim.owner_references.iter().flatten();
    claim.deletion_timestamp.is_some()
        || (deletes(set, When::Scaled)
            && owners.any(|owner| owner.kind == "Pod" && owner.name == meta::name(pod)))
}

/// The owners that the retention policy gives a claim of the pod, if it has others now. A claim
/// that somebody else controls is theirs to delete.
pub fn new_owners(
    set: &StatefulSet,
    claim: &ObjectMeta,
    pod: &Pod,
    condemned: bool,
) -> Option<Vec<OwnerReference>> {
    let present = claim.owner_references.as_deref().unwrap_or_default();
    let is_ours = |owner: &OwnerReference| {
        [&set.metadata, &pod.metadata]
            .iter()
            .any(|ours| meta::uid(ours) == owner.uid)
    };
    let (ours, mut owners): (Vec<_>, Vec<_>) = present.iter().cloned().partition(is_ours);
    let wanted = if owners.iter().any(|owner| owner.controller == Some(true)) {
        None
    } else if condemned && deletes(set, When::Scaled) {
        Some(controller_reference(&pod.metadata, "v1", "Pod"))
    } else {
        deletes(set, When::Deleted)
            .then(|| controller_reference(&set.metadata, "apps/v1", "StatefulSet"))
    };
    if ours == wanted.as_slice() {
        return None;
    }
    owners.extend(wanted);
    Some(owners)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSetPersistentVolumeClaimRetentionPolicy as Policy;

    use super::*;

    fn named(name: &str) -> ObjectMeta {
        ObjectMeta {
            name: Some(name.into()),
            uid: Some(name.into()),
            ..Default::default()
        }
    }

    fn owner(name: &str) -> OwnerReference {
        match name {
            "set" => controller_reference(&named(name), "apps/v1", "StatefulSet"),
            "friend" => OwnerReference {
                uid: name.into(),
                name: name.into(),
                ..Default::default()
            },
            _ => controller_reference(&named(name), "v1", "Pod"),
        }
    }

    #[test]
    fn owners_follow_the_retention_policy() {
        // When deleted, when scaled, whether the pod is condemned, the owners before and after.
        let table = [
            ("Retain", "Retain", false, "", None),
            ("Retain", "Retain", false, "set friend", Some("friend")),
            ("Delete", "Retain", false, "friend", Some("friend set")),
            ("Delete", "Retain", true, "set friend", None),
            ("Delete", "Delete", true, "set friend", Some("friend pod")),
            ("Retain", "Delete", false, "pod", Some("")),
            ("Delete", "Delete", true, "operator", None),
        ];
        let owners = |names: &str| names.split_whitespace().map(owner).collect::<Vec<_>>();
        for (deleted, scaled, condemned, before, after) in table {
            let mut set = StatefulSet {
                metadata: named("set"),
                ..Default::default()
            };
            set.spec.persistent_volume_claim_retention_policy = Some(Policy {
                when_deleted: Some(deleted.into()),
                when_scaled: Some(scaled.into()),
            });
            let pod = Pod {
                metadata: named("pod"),
                ..Default::default()
            };
            let claim = ObjectMeta {
                owner_references: Some(owners(before)),
                ..Default::default()
            };
            assert_eq!(
                new_owners(&set, &claim, &pod, condemned),
                after.map(owners),
                "{deleted} {scaled} {before}"
            );
            assert_eq!(is_leaving(&set, &claim, &pod.metadata), before == "pod");
        }
    }
}
