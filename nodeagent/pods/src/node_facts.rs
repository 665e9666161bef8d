//! What is fixed about this node while the agent runs.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

/// From its flags and its machine.
#[derive(Clone, Debug)]
pub struct NodeFacts {
    pub name: String,
    /// First the address that the node is known by.
    pub ips: Vec<IpAddr>,
    pub root_dir: PathBuf,
    pub cgroup_root: String,
    pub dns: ClusterDns,
    pub resolv_conf: PathBuf,
    pub allocatable: BTreeMap<String, Quantity>,
    /// Bytes.
    pub memory_capacity: i64,
    /// Containers that say nothing of system calls are held to the runtime's default.
    pub seccomp_default: bool,
    /// Sysctls that pods may set beside the safe ones; a star at the end stands for anything.
    pub unsafe_sysctls: Vec<String>,
    /// Processes of one pod at most.
    pub pod_max_pids: Option<i64>,
    /// Where the manifests of static pods lie.
    pub static_pods: Option<PathBuf>,
    /// What is in force, as a KubeletConfiguration says it.
    pub configuration: serde_json::Value,
}

/// The cluster's DNS as the agent was told it.
#[derive(Clone, Debug, Default)]
pub struct ClusterDns {
    pub servers: Vec<String>,
    /// `cluster.local`
    pub domain: String,
}
