//! What every part of the agent works with: the cluster, the runtime, and the node's own facts.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use k8s_openapi::api::core::v1::{Node, Service};
use keelson_client::Client;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_process::Process;
use nodeagent_volumes::sized::Images;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::autonomy::Autonomy;
use crate::csi::Csi;
use crate::devices::Devices;
use crate::lease_gate::LeaseGate;
use crate::machine::pressure::Pressure;
pub use crate::node_facts::NodeFacts;
use crate::object_watches::References;
use crate::policy_gate::PolicyGate;
use crate::probes::tally::Tally;
use crate::retry::rejections::Rejections;
use crate::runtime::Runtime;
use crate::volumes::certificates::Certificates;
use crate::volumes::directories::Directories;
use crate::volumes::provision::Provision;
use crate::volumes::tokens::Tokens;

/// Cheap to clone.
#[derive(Clone)]
pub struct Context {
    inner: Arc<Parts>,
    pub(crate) devices: Arc<Devices>,
    pub(crate) cpus: Arc<crate::cpus::Manager>,
    /// The bytes of swap that pods share. It is zero under `NoSwap`.
    pub(crate) swap_for_pods: i64,
    /// Of pods that device plugins rejected, after they were admitted.
    pub(crate) late_rejections: Arc<Mutex<Rejections>>,
    pub(crate) lease_gate: Arc<LeaseGate>,
    pub(crate) provision: Arc<Provision>,
    /// The certificates of pods, by UID.
    pub(crate) certificates: Arc<Mutex<HashMap<String, Arc<Certificates>>>>,
    /// The node's last disk pressure was for want of inodes.
    pub(crate) lacks_inodes: Arc<AtomicBool>,
    /// Every new pod gets a pause container.
    pub(crate) pause_containers: bool,
    /// The cluster's Nodes, once the agent watches them.
    pub(crate) nodes: Option<Informer<Node>>,
    /// The pushed images, once the agent watches them.
    pub(crate) pushed: Option<Arc<crate::pushed::Holder>>,
    pub(crate) cloud: Arc<crate::cloud::Cloud>,
    /// The value of `--pod-mtu`.
    pub(crate) max_pod_mtu: Option<u32>,
    /// The MTU that a new pod gets. It is zero unless the agent's own CNI configuration is in force.
    pub(crate) pod_mtu: Arc<AtomicU32>,
    /// This is set if the network is encrypted.
    pub(crate) wireguard: Option<Arc<crate::wireguard::WireGuard>>,
    /// This is set on an autonomous node.
    pub(crate) autonomy: Option<Arc<Autonomy>>,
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
    pub fn new(parts: Parts) -> Context {
        let devices = Arc::new(Devices::load(&parts.node.root_dir, &parts.node.name, parts.client.clone()));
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
        self.autonomy.as_deref().filter(|_| self.client.is_offline())
    }

    pub(crate) fn directories(&self) -> Directories {
        Directories::new(&self.node.root_dir, &self.node.name)
    }

    /// Returns the images of the node's sized volumes.
    pub(crate) fn images(&self) -> Images {
        self.provision.images(&self.directories())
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
