//! The settings that the agent shows in an annotation of its Node, so that `keelson why` can tell
//! when one of them has changed.

use std::fmt::Display;

use crate::options::Options;

/// Every node caches every Node, so a long value is cut off.
const MAX_VALUE_CHARS: usize = 120;

/// Returns the value of the annotation. It has the settings that decide whether pods run and reach
/// each other, where they are set.
pub fn settings(options: &Options) -> String {
    let all = [
        (
            "allowed-unsafe-sysctls",
            joined(&options.allowed_unsafe_sysctls),
        ),
        (
            "autonomous",
            joined(options.offline_cache_dir.is_some().then_some(true)),
        ),
        ("cluster-dns", joined(&options.cluster_dns)),
        ("eviction-hard", joined(&options.eviction_hard)),
        ("eviction-soft", joined(&options.eviction_soft)),
        ("insecure-registry", joined(&options.insecure_registry)),
        ("kube-reserved", joined(&options.kube_reserved)),
        ("max-pods", options.max_pods.to_string()),
        ("pod-max-pids", options.pod_max_pids.to_string()),
        ("pod-mtu", joined(options.pod_mtu)),
        ("registry-mirror", joined(&options.registry_mirror)),
        ("resolv-conf", options.resolv_conf.display().to_string()),
        (
            "seccomp-default",
            joined(options.seccomp_default.then_some(true)),
        ),
        ("snapshotter", options.snapshotter.clone()),
        ("system-reserved", joined(&options.system_reserved)),
        ("wireguard", joined(options.wireguard.then_some(true))),
    ];
    let set = all.into_iter().filter(|(_, value)| !value.is_empty());
    Vec::from_iter(set.map(|(name, value)| format!("{name}={}", shown(&value)))).join(" ")
}

fn joined(values: impl IntoIterator<Item = impl Display>) -> String {
    Vec::from_iter(values.into_iter().map(|value| value.to_string())).join(",")
}

/// A URL may have credentials before an `@`, or in its query.
fn shown(value: &str) -> String {
    match value.contains(['@', '?']) {
        true => "(hidden)".to_owned(),
        false => value
            .chars()
            .filter(|sign| !sign.is_whitespace())
            .take(MAX_VALUE_CHARS)
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_value_has_no_credentials_and_no_spaces() {
        assert_eq!(
            super::shown("docker.io=https://ann:secret@mirror.test"),
            "(hidden)"
        );
        assert_eq!(
            super::shown("memory.available < 200Mi"),
            "memory.available<200Mi"
        );
    }
}
