//! Objects that a decision needs although the caller may not read them: the nodes of a DaemonSet, a
//! quota, a pod that is preempted.
//!
//! Code outside the view gets only an outline of such an object: names, labels, owners and the few
//! fields that such decisions read. The outline has no data, environment, arguments or free
//! annotations, so no message can quote them.

use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_registry::Kind;
use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_volumes::storage::ALIASES;
use serde_json::{Value, json};

use super::{Visible, selector_of};
use crate::model::{Any, Object as _};
use crate::objects::{PODS, Resource, group_and_kind, mentions, values_after};

const METADATA: [&str; 8] = [
    "name",
    "namespace",
    "uid",
    "labels",
    "ownerReferences",
    "finalizers",
    "creationTimestamp",
    "deletionTimestamp",
];

/// An object that nobody has authorized yet. Only [`Visible::open`] gets at its fields.
pub struct Sealed {
    kind: Arc<Kind>,
    entry: Arc<Entry>,
}

impl Sealed {
    pub fn has_owners(&self) -> bool {
        mentions(&self.entry, r#""ownerReferences""#)
    }

    /// The text is fixed, so that no caller can guess at an object's content with it.
    pub fn mentions(&self, text: &'static str) -> bool {
        mentions(&self.entry, text)
    }

    /// Whether one of the UIDs in it is wanted.
    pub fn has_uid(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        values_after(&self.entry.to_json(), r#""uid":""#).any(is_wanted)
    }
}

/// What makes pods is open to whoever may list these pods, which are copies of its template.
fn makes_pods(resource: (&str, &str)) -> bool {
    matches!(
        resource,
        (
            "apps",
            "deployments" | "replicasets" | "statefulsets" | "daemonsets" | "controllerrevisions"
        ) | ("batch", "jobs")
            | ("", "replicationcontrollers")
    )
}

impl Visible {
    pub fn sealed(&self, resource: Resource, namespace: &str) -> Vec<Sealed> {
        let Ok(kind) = self.kind(resource) else {
            return Vec::new();
        };
        let entries = self.entries_unchecked(resource, namespace);
        entries
            .into_iter()
            .map(|entry| Sealed {
                kind: kind.clone(),
                entry,
            })
            .collect()
    }

    /// The whole object if the caller may read it, or else its outline.
    pub fn open(&self, Sealed { kind, entry }: &Sealed) -> Option<Value> {
        Some(self.whole_or_outline((&kind.group, &kind.resource), entry.value().ok()?))
    }

    /// Each as [`open`](Self::open) gives it, but whole only if the caller may list them.
    pub fn outlines(&self, resource: Resource, namespace: &str) -> impl Iterator<Item = Value> {
        let is_whole = self.may_list(resource, namespace);
        let objects = self
            .entries_unchecked(resource, namespace)
            .into_iter()
            .filter_map(|entry| entry.value().ok());
        objects.map(move |object| if is_whole { object } else { outline(&object) })
    }

    /// As [`open`](Self::open) gives it.
    pub fn outline(&self, resource: Resource, namespace: &str, name: &str) -> Option<Value> {
        Some(self.whole_or_outline(
            resource,
            self.source.entry(resource, namespace, name)?.value().ok()?,
        ))
    }

    /// The owner that manages the object, as [`open`](Self::open) gives it.
    pub fn controller_outline(&self, object: &Value) -> Option<Value> {
        let (owner, kind) = self.controller_unchecked(&Any::from_value(object))?;
        self.outline((&kind.group, &kind.resource), &owner.namespace, &owner.name)
    }

    /// The pods, ReplicaSets or ControllerRevisions of a workload, for whoever may list them or its
    /// pods.
    pub fn parts(&self, resource: Resource, owner: &Value) -> Vec<Arc<Entry>> {
        let (namespace, uid) = (meta::namespace(owner), meta::uid(owner));
        let may_list = (makes_pods(resource) && self.may_list(PODS, namespace))
            || self.may_list_or_note(resource, namespace);
        let mut entries = self.selected_unchecked(resource, namespace, &selector_of(owner));
        entries.retain(|entry| may_list && !uid.is_empty() && mentions(entry, uid));
        entries
    }

    fn whole_or_outline(&self, resource: Resource, object: Value) -> Value {
        let namespace = meta::namespace(&object);
        let is_whole = (makes_pods(resource) && self.may_list(PODS, namespace))
            || self.may_read(resource, namespace, meta::name(&object));
        if is_whole { object } else { outline(&object) }
    }
}

fn outline(object: &Value) -> Value {
    let fields: &[&[&str]] = match group_and_kind(object) {
        ("", "Pod") => &[
            &["spec", "nodeName"],
            &["status", "phase"],
            &["status", "conditions"],
        ],
        ("", "Node") => &[
            &["spec", "taints"],
            &["status", "conditions"],
            &["status", "runtimeHandlers"],
        ],
        ("", "Service") => &[&["spec", "clusterIP"]],
        ("", "PersistentVolume") => &[
            &["status", "phase"],
            &["spec", "storageClassName"],
            &["spec", "capacity"],
            &["spec", "accessModes"],
            &["spec", "volumeMode"],
            &["spec", "claimRef"],
        ],
        ("", "ResourceQuota") | ("policy", "PodDisruptionBudget") => &[&["spec"], &["status"]],
        ("node.k8s.io", "RuntimeClass") => &[&["handler"]],
        ("storage.k8s.io", "StorageClass") => &[
            &["provisioner"],
            &["volumeBindingMode"],
            &["metadata", "annotations", ALIASES],
        ],
        _ => &[],
    };
    let mut outline =
        json!({ "apiVersion": meta::api_version(object), "kind": meta::kind(object), "spec": {} });
    let metadata = METADATA.map(|name| ["metadata", name]);
    for path in metadata
        .iter()
        .map(|path| &path[..])
        .chain(fields.iter().copied())
    {
        let value = object.at(path);
        if !value.is_null() {
            *path
                .iter()
                .fold(&mut outline, |above, name| &mut above[*name]) = value.clone();
        }
    }
    outline
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outline_has_no_values() {
        for kind in ["Pod", "Secret", "Widget"] {
            let object = json!({ "apiVersion": "v1", "kind": kind, "data": { "a": "mark" },
                "metadata": { "name": "a", "labels": { "b": "c" }, "annotations": { "d": "mark" } },
                "spec": { "nodeName": "n", "containers": [{ "args": ["mark"] }] }, "status": { "message": "mark" } });
            let outline = outline(&object);
            assert!(!outline.to_string().contains("mark"), "{outline}");
            assert_eq!(
                outline["metadata"],
                json!({ "name": "a", "labels": { "b": "c" } })
            );
            assert_eq!(outline["spec"]["nodeName"] == "n", kind == "Pod");
        }
    }
}
