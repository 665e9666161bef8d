//! What every part of the agent works with: the cluster, the runtime, and the node's own facts.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_client::Client;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_process::Process;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::csi::Csi;
use crate::devices::Devices;
use crate::node::pressure::Pressure;
use crate::pods::dns::ClusterDns;
use crate::pods::references::References;
use crate::pods::rejections::Rejections;
use crate::policy_gate::PolicyGate;
use crate::probes::tally::Tally;
use crate::runtime::Runtime;
use crate::volumes::provision::Provision;
use crate::volumes::tokens::Tokens;

/// Cheap to clone.
#[derive(Clone)]
pub struct Context {
    inner: Arc<Parts>,
    pub(crate) devices: Arc<Devices>,
    /// Of pods that device plugins rejected, after they were admitted.
    pub(crate) late_rejections: Arc<Mutex<Rejections>>,
    pub(crate) provision: Arc<Provision>,
}

pub struct Parts {
    pub process: Process,
    /// Work runs here, off the arbiters on which actors decide.
    pub tasks: tokio::runtime::Handle,
    pub client: Client,
    pub runtime: Runtime,
    pub recorder: EventRecorder,
    pub references: References,
    pub tokens: Tokens,
    pub csi: Arc<Csi>,
    /// The machine is being switched off.
    pub shutting_down: AtomicBool,
    pub services: Informer<Service>,
    pub policy_gate: PolicyGate,
    pub probes: Tally,
    pub node: NodeFacts,
    /// What the node is short of.
    pub pressure: watch::Receiver<Pressure>,
    /// Sandboxes and containers that are made at once.
    pub starts: Semaphore,
    /// Status patches under way at once.
    pub reports: Semaphore,
}

/// What is fixed about this node while the agent runs.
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

impl Context {
    pub fn new(parts: Parts) -> Context {
        let devices = Arc::new(Devices::load(&parts.node.root_dir, &parts.node.name, parts.client.clone()));
        Context { inner: Arc::new(parts), devices, late_rejections: Arc::default(), provision: Arc::default() }
    }

    pub fn is_shutting_down(&self) -> bool {
        self.shutting_down.load(Ordering::Acquire)
    }
}

impl std::ops::Deref for Context {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.inner
    }
}
