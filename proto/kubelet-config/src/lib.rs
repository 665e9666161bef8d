//! Translates a KubeletConfiguration (kubelet.config.k8s.io/v1beta1) into the node agent's flags of
//! the same meaning, for the agent's `--config` and for `keelson import`.

#![forbid(unsafe_code)]

use serde_json::Value;

#[derive(Debug, thiserror::Error)]
#[error("a duration in {field} that is none: {value}")]
pub struct InvalidDuration {
    field: String,
    value: String,
}

pub struct Translation {
    /// Each is `--name=value`.
    pub flags: Vec<String>,
    /// The fields that are set and have no effect on the agent.
    pub unknown: Vec<String>,
}

/// A field and the flag that it means.
const FIELDS: &[(&str, &str)] = &[
    ("address", "address"),
    ("allowedUnsafeSysctls", "allowed-unsafe-sysctls"),
    ("cgroupRoot", "cgroup-root"),
    ("clusterDNS", "cluster-dns"),
    ("clusterDomain", "cluster-domain"),
    ("containerLogMaxFiles", "container-log-max-files"),
    ("containerLogMaxSize", "container-log-max-size"),
    ("containerRuntimeEndpoint", "container-runtime-endpoint"),
    ("cpuManagerPolicy", "cpu-manager-policy"),
    ("enforceNodeAllocatable", "enforce-node-allocatable"),
    ("evictionMaxPodGracePeriod", "eviction-max-pod-grace-period"),
    (
        "evictionPressureTransitionPeriod",
        "eviction-pressure-transition-period",
    ),
    ("evictionSoftGracePeriod", "eviction-soft-grace-period"),
    ("healthzBindAddress", "healthz-bind-address"),
    ("healthzPort", "healthz-port"),
    ("imageGCHighThresholdPercent", "image-gc-high-threshold"),
    ("imageGCLowThresholdPercent", "image-gc-low-threshold"),
    ("imageMinimumGCAge", "minimum-image-ttl-duration"),
    ("kubeReserved", "kube-reserved"),
    ("maxParallelImagePulls", "max-parallel-image-pulls"),
    ("maxPods", "max-pods"),
    ("podLogsDir", "pod-logs-dir"),
    ("podPidsLimit", "pod-max-pids"),
    ("port", "port"),
    ("providerID", "provider-id"),
    ("reservedSystemCPUs", "reserved-cpus"),
    ("resolvConf", "resolv-conf"),
    ("seccompDefault", "seccomp-default"),
    ("shutdownGracePeriod", "shutdown-grace-period"),
    (
        "shutdownGracePeriodCriticalPods",
        "shutdown-grace-period-critical-pods",
    ),
    ("singleProcessOOMKill", "single-process-oom-kill"),
    ("staticPodPath", "pod-manifest-path"),
    ("systemReserved", "system-reserved"),
    ("tlsCertFile", "tls-cert-file"),
    ("tlsPrivateKeyFile", "tls-private-key-file"),
];

/// Fields that ask for what this agent does in any case, or for nothing that anybody would miss.
const MET: &[&str] = &[
    "authorization",
    "cgroupDriver",
    "contentType",
    "cpuManagerReconcilePeriod",
    "eventBurst",
    "eventRecordQPS",
    "failSwapOn",
    "fileCheckFrequency",
    "httpCheckFrequency",
    "kubeAPIBurst",
    "kubeAPIQPS",
    "logging",
    "makeIPTablesUtilChains",
    "nodeStatusReportFrequency",
    "registryBurst",
    "registryPullQPS",
    "rotateCertificates",
    "runtimeRequestTimeout",
    "serializeImagePulls",
    "streamingConnectionIdleTimeout",
    "syncFrequency",
    "volumeStatsAggPeriod",
];

pub fn translate(document: &Value) -> Result<Translation, InvalidDuration> {
    let (mut flags, mut unknown) = (Vec::new(), Vec::new());
    // Here an empty list is a choice: upstream's way to enforce nothing.
    if document["enforceNodeAllocatable"]
        .as_array()
        .is_some_and(Vec::is_empty)
    {
        flags.push("--enforce-node-allocatable=none".to_owned());
    }
    let said = document
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| !is_unset(value));
    for (field, value) in said {
        match field.as_str() {
            "apiVersion" | "kind" => {}
            "authentication" => {
                if let Some(file) = value.pointer("/x509/clientCAFile").and_then(Value::as_str) {
                    flags.push(format!("--client-ca-file={file}"));
                }
            }
            "evictionHard" => flags.push(format!("--eviction-hard={}", pairs(value, "<"))),
            "evictionSoft" => flags.push(format!("--eviction-soft={}", pairs(value, "<"))),
            "memorySwap"
                if matches!(
                    value["swapBehavior"].as_str(),
                    Some("NoSwap" | "LimitedSwap")
                ) =>
            {
                flags.push(format!("--swap-behavior={}", text(&value["swapBehavior"])));
            }
            "registerWithTaints" => {
                let taints = value.as_array().into_iter().flatten().map(|taint| {
                    let part = |name: &str| {
                        taint
                            .get(name)
                            .and_then(Value::as_str)
                            .unwrap_or_default()
                            .to_owned()
                    };
                    format!("{}={}:{}", part("key"), part("value"), part("effect"))
                });
                flags.push(format!(
                    "--register-with-taints={}",
                    taints.collect::<Vec<_>>().join(",")
                ));
            }
            "nodeStatusUpdateFrequency" => {
                let seconds = value
                    .as_str()
                    .and_then(seconds)
                    .ok_or_else(|| InvalidDuration {
                        field: field.clone(),
                        value: text(value),
                    })?;
                flags.push(format!("--node-status-update-frequency={seconds}"));
            }
            "cgroupsPerQOS" | "enableControllerAttachDetach" | "enableServer" | "registerNode"
                if value == true => {}
            known if MET.contains(&known) => {}
            known => match FIELDS.iter().find(|(name, _)| *name == known) {
                Some((_, flag)) => flags.push(format!("--{flag}={}", text(value))),
                None => unknown.push(field.clone()),
            },
        }
    }
    Ok(Translation { flags, unknown })
}

/// Tools write all fields, with empty ones for what they leave to the agent.
fn is_unset(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty() || text == "0s",
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_unset),
        _ => false,
    }
}

/// Whole seconds of a duration as Go writes it: `10s`, `1m30s`, `1h`.
pub fn seconds(text: &str) -> Option<u64> {
    let duration = keelson_formats::durations::parse(text).ok()?;
    Some(duration.as_secs()).filter(|seconds| *seconds > 0 && duration.subsec_nanos() == 0)
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(text).collect::<Vec<_>>().join(","),
        Value::Object(_) => pairs(value, "="),
        other => other.to_string(),
    }
}

fn pairs(value: &Value, sign: &str) -> String {
    let pairs = value.as_object().into_iter().flatten();
    pairs
        .map(|(name, value)| format!("{name}{sign}{}", text(value)))
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        for (text, want) in [
            ("10s", Some(10)),
            ("1m30s", Some(90)),
            ("1h", Some(3600)),
            ("0s", None),
            ("10ms", None),
            ("x", None),
        ] {
            assert_eq!(seconds(text), want, "{text}");
        }
    }
}
