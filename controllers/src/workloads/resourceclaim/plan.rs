//! What a generated claim looks like, and what becomes of a claim whose pods are done. No I/O.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use k8s_openapi::api::resource::v1::{
    ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use keelson_client::Cached;
use keelson_client::resource_claims::{FINALIZER, consumers};
use keelson_objects::names;

use crate::objects::{Pod, meta, ownership, pods};

/// The entry of the pod's `spec.resourceClaims` that a claim was generated for.
const ENTRY_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// With two hyphens and the suffix, a name has at most 63 characters.
const MAX_BASE: usize = 56;
const SUFFIX: usize = 5;

/// It runs no container and never will.
pub fn is_done(pod: &Pod) -> bool {
    pods::is_finished(pod)
        || (pod.metadata.deletion_timestamp.is_some() && pods::node_name(pod).is_empty())
}

/// It looks like upstream's, but its suffix follows from the pod: a sync that is repeated cannot
/// create a second claim.
pub fn generated_name(pod: &Pod, entry: &str) -> String {
    let pod_name = meta::name(&pod.metadata);
    let total = (pod_name.len() + entry.len()).max(MAX_BASE);
    let shortened = |part: &str| -> String {
        part.chars()
            .take((part.len() * MAX_BASE / total).max(1))
            .collect()
    };
    let mut hasher = DefaultHasher::new();
    (pod.uid(), entry).hash(&mut hasher);
    let suffix = names::safe_encode(&format!("{:016x}", hasher.finish())[..SUFFIX]);
    let mut base = format!(
        "{}-{}",
        shortened(pod_name).trim_end_matches('.'),
        shortened(entry)
    );
    base.truncate(MAX_BASE + 1);
    format!("{base}-{suffix}")
}

pub fn generated(
    pod: &Pod,
    entry: &str,
    name: &str,
    template: &ResourceClaimTemplate,
) -> ResourceClaim {
    let template = template.spec.clone().unwrap_or_default();
    let ObjectMeta {
        labels,
        mut annotations,
        ..
    } = template.metadata.unwrap_or_default();
    annotations
        .get_or_insert_default()
        .insert(ENTRY_ANNOTATION.to_owned(), entry.to_owned());
    let owner = OwnerReference {
        block_owner_deletion: None,
        ..ownership::controller_reference(&pod.metadata, "v1", "Pod")
    };
    ResourceClaim {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            namespace: pod.metadata.namespace.clone(),
            labels,
            annotations,
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        },
        spec: template.spec,
        status: None,
    }
}

pub fn is_pod(consumer: &ResourceClaimConsumerReference) -> bool {
    consumer.resource == "pods" && consumer.api_group.as_deref().unwrap_or_default().is_empty()
}

#[derive(Debug, PartialEq)]
pub enum Release {
    Nothing,
    /// It stays allocated, and reserved for these.
    Reservations(Vec<ResourceClaimConsumerReference>),
    /// Its devices become free, and it may be deleted.
    Everything,
}

/// `done` has the uids of the consumers that are done. Only what the scheduler allocated, which has
/// its finalizer, is deallocated.
pub fn release(claim: &ResourceClaim, done: &[&str]) -> Release {
    let remaining: Vec<_> = consumers(claim)
        .iter()
        .filter(|one| !done.contains(&one.uid.as_str()))
        .cloned()
        .collect();
    let is_schedulers = claim
        .metadata
        .finalizers
        .iter()
        .flatten()
        .any(|finalizer| finalizer == FINALIZER);
    let has_lost_some = remaining.len() < consumers(claim).len();
    if is_schedulers
        && remaining.is_empty()
        && (has_lost_some || claim.metadata.deletion_timestamp.is_some())
    {
        return Release::Everything;
    }
    if has_lost_some {
        Release::Reservations(remaining)
    } else {
        Release::Nothing
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::objects::fixtures::object;

    #[test]
    fn generated_names_are_valid_stable_and_distinct() {
        let pod = |name: &str, uid: &str| -> Pod {
            object(json!({"metadata": {"name": name, "uid": uid}}))
        };
        let name = generated_name(&pod("web", "1"), "gpu");
        assert!(
            name.starts_with("web-gpu-") && name == generated_name(&pod("web", "1"), "gpu"),
            "{name}"
        );
        assert_ne!(name, generated_name(&pod("web", "2"), "gpu"));
        for (dots, entry) in
            (0..126).flat_map(|dots| [1, 7, 63].map(|length| (dots, "e".repeat(length))))
        {
            let name = generated_name(&pod(&format!("{}a", "a.".repeat(dots)), "1"), &entry);
            assert!(
                name.len() <= 63 && names::dns1123_subdomain(&name).is_empty(),
                "{name}"
            );
        }
    }

    #[test]
    fn devices_become_free_when_the_last_pod_is_done() {
        let consumer = |uid: &&str| json!({"resource": "pods", "name": uid, "uid": uid});
        let released = |metadata: Value, uids: &[&str], done: &[&str]| {
            let status = json!({"allocation": {}, "reservedFor": uids.iter().map(consumer).collect::<Value>()});
            let claim = object(json!({"metadata": metadata, "spec": {}, "status": status}));
            match release(&claim, done) {
                Release::Reservations(remaining) => format!("{} left", remaining.len()),
                other => format!("{other:?}"),
            }
        };
        let allocated = json!({"finalizers": [FINALIZER]});
        let deleted =
            json!({"finalizers": [FINALIZER], "deletionTimestamp": "2026-01-01T00:00:00Z"});
        assert_eq!(released(allocated.clone(), &["a", "b"], &["a"]), "1 left");
        assert_eq!(
            released(allocated.clone(), &["a", "b"], &["a", "b"]),
            "Everything"
        );
        // The scheduler is between its two writes.
        assert_eq!(released(allocated, &[], &[]), "Nothing");
        assert_eq!(released(deleted.clone(), &["a"], &[]), "Nothing");
        assert_eq!(released(deleted, &[], &[]), "Everything");
        assert_eq!(released(json!({}), &["a"], &["a"]), "0 left");
    }
}
