//! Labels that nodes no longer have, and selectors that select nobody.

use std::fmt::Arguments;

use apiserver_validation::Path;
use apiserver_validation::fields::Fields;
use serde_json::Value;

const OLD_NODE_LABELS: [(&str, &str); 6] = [
    (
        "beta.kubernetes.io/arch",
        r#"deprecated since v1.14; use "kubernetes.io/arch" instead"#,
    ),
    (
        "beta.kubernetes.io/instance-type",
        r#"deprecated since v1.17; use "node.kubernetes.io/instance-type" instead"#,
    ),
    (
        "beta.kubernetes.io/os",
        r#"deprecated since v1.14; use "kubernetes.io/os" instead"#,
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        r#"deprecated since v1.17; use "topology.kubernetes.io/region" instead"#,
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        r#"deprecated since v1.17; use "topology.kubernetes.io/zone" instead"#,
    ),
    (
        "node-role.kubernetes.io/master",
        r#"use "node-role.kubernetes.io/control-plane" instead"#,
    ),
];
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// What to use in its place, if it is one that nodes no longer have.
pub fn node_label(label: &str) -> Option<&'static str> {
    OLD_NODE_LABELS
        .iter()
        .find(|(old, _)| *old == label)
        .map(|(_, advice)| *advice)
}

pub fn warn(spec: &Value, path: &Path, warnings: &mut Vec<String>) {
    for (key, _) in spec.entries("nodeSelector") {
        warnings
            .extend(node_label(key).map(|advice| format!("{path}.nodeSelector[{key}]: {advice}")));
    }
    let nodes = spec.at(&["affinity", "nodeAffinity"]);
    for (index, term) in nodes
        .sub(REQUIRED)
        .items("nodeSelectorTerms")
        .iter()
        .enumerate()
    {
        node_term(
            term,
            format_args!("{path}.affinity.nodeAffinity.{REQUIRED}.nodeSelectorTerms[{index}]"),
            warnings,
        );
    }
    for (index, term) in nodes
        .items(PREFERRED)
        .iter()
        .map(|weighted| weighted.sub("preference"))
        .enumerate()
    {
        node_term(
            term,
            format_args!("{path}.affinity.nodeAffinity.{PREFERRED}[{index}].preference"),
            warnings,
        );
    }
    for (index, constraint) in spec.items("topologySpreadConstraints").iter().enumerate() {
        let key = constraint.text("topologyKey");
        let old = |advice| {
            format!("{path}.topologySpreadConstraints[{index}].topologyKey: {key} is {advice}")
        };
        warnings.extend(node_label(key).map(old));
        pod_term(
            constraint,
            format_args!("{path}.topologySpreadConstraints[{index}]"),
            warnings,
        );
    }
    for way in ["podAffinity", "podAntiAffinity"] {
        let pods = spec.sub("affinity").sub(way);
        for (index, term) in pods.items(REQUIRED).iter().enumerate() {
            pod_term(
                term,
                format_args!("{path}.affinity.{way}.{REQUIRED}[{index}]"),
                warnings,
            );
        }
        for (index, term) in pods
            .items(PREFERRED)
            .iter()
            .map(|weighted| weighted.sub("podAffinityTerm"))
            .enumerate()
        {
            pod_term(
                term,
                format_args!("{path}.affinity.{way}.{PREFERRED}[{index}].podAffinityTerm"),
                warnings,
            );
        }
    }
}

pub fn node_term(term: &Value, path: Arguments<'_>, warnings: &mut Vec<String>) {
    for (index, key) in term
        .items("matchExpressions")
        .iter()
        .map(|expression| expression.text("key"))
        .enumerate()
    {
        warnings.extend(
            node_label(key)
                .map(|advice| format!("{path}.matchExpressions[{index}].key: {key} is {advice}")),
        );
    }
}

fn pod_term(term: &Value, path: Arguments<'_>, warnings: &mut Vec<String>) {
    if !term.present("labelSelector") {
        warnings.push(format!(
            "{path}.labelSelector: a null labelSelector results in matching no pod"
        ));
    }
}
