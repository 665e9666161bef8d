//! What is allowed in a pod and yet most likely not meant: texts for the Warning header.

mod containers;
mod placement;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::HashSet;

use apiserver_validation::fields::Fields;
use apiserver_validation::{Path, ips, names};
use serde_json::Value;

pub use self::placement::{node_label, node_term};
use super::app_armor;

/// Annotations that did something once: the key, since when it does not, and the field that took
/// its place.
const DEAD_ANNOTATIONS: [(&str, &str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "1.16",
        "priorityClassName",
    ),
    ("security.alpha.kubernetes.io/sysctls", "1.11", "sysctls"),
    (
        "security.alpha.kubernetes.io/unsafe-sysctls",
        "1.11",
        "sysctls",
    ),
];

/// A pod, or a template at `path`.
pub fn of_pod(pod: &Value, path: Option<&Path>) -> Vec<String> {
    let part = |name| path.map_or(Path::root(name), |path| path.child(name));
    let mut warnings = of_spec(pod.sub("spec"), &part("spec"));
    annotations(pod, &part("metadata"), &mut warnings);
    warnings
}

/// A name that is no DNS label, though it becomes a part of what `used_in` says.
pub fn of_name(object: &Value, used_in: &str) -> Option<String> {
    let problems = names::dns1123_label(object.sub("metadata").text("name")).join(" ");
    let advice = "which can result in surprising behavior; a DNS label is recommended";
    (!problems.is_empty())
        .then(|| format!("metadata.name: this is used in {used_in}, {advice}: [{problems}]"))
}

pub fn of_spec(spec: &Value, path: &Path) -> Vec<String> {
    let mut warnings = Vec::new();
    placement::warn(spec, path, &mut warnings);
    volumes::warn(spec, path, &mut warnings);
    for (list, key) in [("hostAliases", "ip"), ("imagePullSecrets", "name")] {
        let mut seen = HashSet::new();
        for (index, text) in spec
            .items(list)
            .iter()
            .map(|item| item.text(key))
            .enumerate()
        {
            if !seen.insert(text) {
                warnings.push(format!(
                    "{path}.{list}[{index}].{key}: duplicate {key} {text:?}"
                ));
            }
            if text.is_empty() {
                warnings.push(format!(
                    "{path}.{list}[{index}].{key}: invalid empty {key} \"\""
                ));
            }
        }
    }
    containers::warn(spec, path, &mut warnings);
    if spec
        .int("terminationGracePeriodSeconds")
        .is_some_and(|seconds| seconds < 0)
    {
        let why = "must be >= 0; negative values are invalid and will be treated as 1";
        warnings.push(format!("{path}.terminationGracePeriodSeconds: {why}"));
    }
    for (index, server) in spec.sub("dnsConfig").strings("nameservers").enumerate() {
        warnings.extend(ips::ip_warning(
            server,
            &path.child("dnsConfig.nameservers").index(index),
        ));
    }
    for (index, alias) in spec.items("hostAliases").iter().enumerate() {
        warnings.extend(ips::ip_warning(
            alias.text("ip"),
            &path.child("hostAliases").index(index).child("ip"),
        ));
    }
    warnings
}

fn annotations(pod: &Value, path: &Path, warnings: &mut Vec<String>) {
    let Some(annotations) = pod.sub("metadata").map("annotations") else {
        return;
    };
    let mut tell = |key: &str, state: &str, field: &str| {
        if annotations.contains_key(key) {
            warnings.push(format!(
                "{path}.annotations[{key}]: {state}; use the {field:?} field instead"
            ));
        }
    };
    for (key, version, field) in DEAD_ANNOTATIONS {
        if annotations.contains_key(key) {
            tell(key, &format!("non-functional in v{version}+"), field);
        }
    }
    let spec = pod.sub("spec");
    let lacks = |owner: &Value, field: &str| !owner.sub("securityContext").present(field);
    if lacks(spec, "seccompProfile") {
        tell(
            "seccomp.security.alpha.kubernetes.io/pod",
            "non-functional in v1.27+",
            "seccompProfile",
        );
    }
    for container in ["initContainers", "containers"]
        .into_iter()
        .flat_map(|list| spec.items(list))
    {
        let name = container.text("name");
        if lacks(container, "seccompProfile") {
            let key = format!("container.seccomp.security.alpha.kubernetes.io/{name}");
            tell(&key, "non-functional in v1.27+", "seccompProfile");
        }
        if lacks(container, app_armor::FIELD) && lacks(spec, app_armor::FIELD) {
            tell(
                &app_armor::annotation(name),
                app_armor::STATE,
                app_armor::FIELD,
            );
        }
    }
}
