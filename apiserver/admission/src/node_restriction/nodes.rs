//! What an agent may write to its Node: nothing that would draw other pods to it.

use std::collections::BTreeSet;

use apiserver_validation::fields::{Fields, same};
use serde_json::Value;

/// Labels in Kubernetes' own namespaces that an agent may set on its node.
const OWN_LABELS: &[&str] = &[
    "kubernetes.io/hostname",
    "kubernetes.io/arch",
    "kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/instance-type",
    "node.kubernetes.io/instance-type",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];
const OWN_LABEL_NAMESPACES: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];

/// `old` is None on a create.
pub(super) fn check(new: &Value, old: Option<&Value>, node: &str) -> Result<(), String> {
    let before = old.unwrap_or(&Value::Null);
    let differs = |path: &[&str]| !same(new.at(path), before.at(path));
    if new.sub("spec").present("configSource")
        && (old.is_none() || differs(&["spec", "configSource"]))
    {
        let what = if old.is_none() {
            "create pods with a"
        } else {
            "update configSource to a new"
        };
        return Err(format!(
            "node {node:?} is not allowed to {what} non-nil configSource"
        ));
    }
    // With an owner that does not exist, a node has itself deleted and registers again without its
    // taints (CVE-2025-5187).
    for path in [["spec", "taints"], ["metadata", "ownerReferences"]] {
        if old.is_some() && differs(&path) {
            return Err(format!(
                "node {node:?} is not allowed to modify {}",
                path[1]
            ));
        }
    }
    let labels = ["metadata", "labels"];
    let foreign: Vec<String> = changed_labels(new.at(&labels), before.at(&labels))
        .filter(|key| !may_label(key))
        .collect();
    match old {
        _ if foreign.is_empty() => Ok(()),
        None => Err(format!(
            "node {node:?} is not allowed to set the following labels: {}",
            foreign.join(", ")
        )),
        Some(_) => Err(format!(
            "is not allowed to modify labels: {}",
            foreign.join(", ")
        )),
    }
}

fn changed_labels(new: &Value, old: &Value) -> impl Iterator<Item = String> {
    let mut changed = BTreeSet::new();
    for (left, right) in [(new, old), (old, new)] {
        for (key, value) in left.as_object().into_iter().flatten() {
            if right.get(key) != Some(value) {
                changed.insert(key.clone());
            }
        }
    }
    changed.into_iter()
}

fn may_label(key: &str) -> bool {
    let Some((namespace, _)) = key.split_once('/') else {
        return true;
    };
    let within = |domain: &str| namespace == domain || namespace.ends_with(&format!(".{domain}"));
    if !within("kubernetes.io") && !within("k8s.io") {
        return true;
    }
    OWN_LABELS.contains(&key) || OWN_LABEL_NAMESPACES.iter().any(|own| within(own))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_agent_labels_its_node_within_limits() {
        for (key, allowed) in [
            ("example.com/x", true),
            ("plain", true),
            ("kubernetes.io/hostname", true),
            ("node.kubernetes.io/anything", true),
            ("kubelet.kubernetes.io/x", true),
            ("node-role.kubernetes.io/control-plane", false),
            ("node-restriction.kubernetes.io/x", false),
            ("foo.k8s.io/x", false),
        ] {
            assert_eq!(may_label(key), allowed, "{key}");
        }
        let changed: Vec<String> =
            changed_labels(&json!({"a": "1", "b": "2"}), &json!({"b": "1", "c": "3"})).collect();
        assert_eq!(changed, ["a", "b", "c"]);
    }
}
