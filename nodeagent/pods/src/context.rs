//! What every part of the agent works with: the cluster, the runtime, and the node's own facts.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use k8s_openapi::api::core::v1::{Node, Service};
use keelson_client::Client;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_process::Process;
use nodeagent_host::machine::pressure::Pressure;
use nodeagent_resources::csi::Csi;
use nodeagent_resources::devices::Devices;
use nodeagent_resources::volumes::certificates::Certificates;
use nodeagent_resources::volumes::directories::Directories;
use nodeagent_resources::volumes::provision::Provision;
use nodeagent_resources::volumes::shared::{Mounts, Servers};
use nodeagent_resources::volumes::tokens::Tokens;
use nodeagent_runtime::Runtime;
use nodeagent_volumes::sized::Images;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::autonomy::Autonomy;
use crate::lease_gate::LeaseGate;
pub use crate::node_facts::NodeFacts;
use crate::object_watches::References;
use crate::policy_gate::PolicyGate;
use crate::probes::tally::Tally;
use crate::retry::rejections::Rejections;

/// Cheap to clone.
#[derive(Clone)]
pub struct Context {
    inner: Arc<Parts>,
    pub devices: Arc<Devices>,
    pub cpus: Arc<nodeagent_resources::cpus::Manager>,
    /// The bytes of swap that pods share. It is zero under `NoSwap`.
    pub swap_for_pods: i64,
    /// The back-offs for pods that device plugins rejected after admission.
    pub(crate) late_rejections: Arc<Mutex<Rejections>>,
    pub lease_gate: Arc<LeaseGate>,
    pub provision: Arc<Provision>,
    /// The certificates of pods, by UID.
    pub(crate) certificates: Arc<Mutex<HashMap<String, Arc<Certificates>>>>,
    /// The node's last disk pressure was for want of inodes.
    pub lacks_inodes: Arc<AtomicBool>,
    /// Every new pod gets a pause container.
    pub pause_containers: bool,
    /// The runtime handler of pods that name no RuntimeClass. The empty name stands for runc.
    pub default_runtime: String,
    /// The cluster's Nodes, once the agent watches them.
    pub nodes: Option<Informer<Node>>,
    /// The pushed images, once the agent watches them.
    pub pushed: Option<Arc<crate::pushed::Holder>>,
    pub cloud: Arc<crate::cloud::Cloud>,
    /// The value of `--pod-mtu`.
    pub max_pod_mtu: Option<u32>,
    /// The MTU that a new pod gets. It is zero unless the agent's own CNI configuration is in
    /// force.
    pub pod_mtu: Arc<AtomicU32>,
    /// This is set if the network is encrypted.
    pub wireguard: Option<Arc<crate::wireguard::WireGuard>>,
    /// This is set on an autonomous node.
    pub autonomy: Option<Arc<Autonomy>>,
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

impl Context {
    /// Returns the annotations of this node, once the agent watches it.
    pub fn node_annotations(&self) -> Option<std::collections::BTreeMap<String, String>> {
        self.nodes
            .as_ref()?
            .get("", &self.node.name)?
            .metadata
            .annotations
            .clone()
    }

    pub fn new(parts: Parts) -> Context {
        let devices = Arc::new(Devices::load(
            &parts.node.root_dir,
            &parts.node.name,
            parts.client.clone(),
        ));
        Context {
            inner: Arc::new(parts),
            devices,
            cpus: Arc::default(),
            swap_for_pods: 0,
            late_rejections: Arc::default(),
            lease_gate: Arc::default(),
            provision: Arc::default(),
            certificates: Arc::default(),
            lacks_inodes: Arc::default(),
            pause_containers: false,
            default_runtime: String::new(),
            nodes: None,
            pushed: None,
            cloud: Arc::default(),
            max_pod_mtu: None,
            pod_mtu: Arc::default(),
            wireguard: None,
            autonomy: None,
        }
    }

    /// Returns `None` unless the node is autonomous and reaches no server.
    pub(crate) fn offline(&self) -> Option<&Autonomy> {
        self.autonomy
            .as_deref()
            .filter(|_| self.client.is_offline())
    }

    pub fn directories(&self) -> Directories {
        Directories::new(&self.node.root_dir, &self.node.name)
    }

    /// Returns the images of the node's sized volumes.
    pub fn images(&self) -> Images {
        self.provision.images(&self.directories())
    }

    /// Returns the NFS servers of the node's shared volumes.
    pub fn servers(&self) -> Servers {
        Servers::new(self.runtime.state_dir())
    }

    /// Returns the node's mounts of shared volumes.
    pub fn shared_mounts(&self) -> Mounts {
        Mounts::new(self.runtime.state_dir())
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
