//! What earlier releases offer and the agent has outgrown. Each is a thin layer over what the agent calls.

use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod};
use nodeagent_runtime::{DnsConfig, Security};

use crate::dns;
use crate::node_facts::ClusterDns;
use crate::security::{self, Defaults};

/// On a node with the kubelet's defaults.
pub fn merged(pod: &Pod, container: &Container) -> Security {
    security::merged_with(
        pod,
        container,
        Defaults { seccomp_profiles: Path::new("/var/lib/kubelet/seccomp"), seccomp: false, apparmor: false },
    )
}

/// [`dns::config_and_warnings`] without the warnings.
pub fn dns_config(pod: &Pod, cluster: &ClusterDns, host: &DnsConfig) -> DnsConfig {
    dns::config_and_warnings(pod, cluster, host).0
}
