//! What earlier releases offer and the agent has outgrown: old names, and functions for a node with one address family or without a
//! later feature. Each is a thin layer over what the agent calls.

pub mod options;
pub mod paths;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::informer::Informer;
use keelson_process::BoxError;
use keelson_process::identity::TlsFiles;
use nodeagent_host::machine::pressure::{Readings, Shortage};
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::eviction::{Evictor, Soft};
use crate::images::collector::{self, Policy};
use crate::node::cni_config::{self, Outcome};
use crate::node::heartbeat::Heartbeat;
use crate::node::routes::{self, Kernel, Notices, Uplink, Way, Ways};
use crate::node::{forwarding, watch};
use crate::server;
use crate::usage::Meter;

impl Soft {
    #[deprecated = "use `evaluate`"]
    pub fn judge(&mut self, readings: &Readings, now: Instant) -> Option<(Shortage, bool)> {
        self.evaluate(readings, now)
    }
}

impl Evictor {
    /// Runs until the process stops.
    pub async fn run(mut self) -> Result<(), BoxError> {
        self.keep(None).await
    }
}

impl Heartbeat {
    /// Runs until the process stops.
    pub async fn run(self) -> Result<(), BoxError> {
        self.keep().await
    }
}

/// Runs until the process stops.
pub async fn run_collector(
    context: Context,
    policy: Policy,
    mut requests: mpsc::Receiver<oneshot::Sender<()>>,
) -> Result<(), BoxError> {
    collector::keep(context, policy, &mut requests).await
}

/// Runs until the process stops. `pods` are the addresses of all pods of the cluster.
pub async fn run_forwarding(context: Context, pods: IpNet) -> Result<(), BoxError> {
    forwarding::run_for(context, &[pods]).await
}

/// Runs until the process stops.
pub async fn run_network(
    context: Context,
    nodes: Informer<Node>,
    network: cni_config::Network,
    changed: Arc<Notify>,
) -> Result<(), BoxError> {
    let pods = [network.pods];
    watch::run_for(context, nodes, network, &pods, changed).await
}

/// Writes the CNI configuration for one subnet.
pub fn keep(network: &cni_config::Network, subnet: IpNet, mtu: Option<u32>) -> io::Result<Outcome> {
    cni_config::keep_for(network, &[network.pods], &[subnet], mtu)
}

/// [`keep`] for a subnet as a Node has it. Returns the path if something was written.
pub fn ensure(network: &cni_config::Network, pod_cidr: &str) -> io::Result<Option<PathBuf>> {
    let subnet = pod_cidr.parse().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
    Ok(match keep(network, subnet, None)? {
        Outcome::Written(path) => Some(path),
        Outcome::Foreign | Outcome::Kept => None,
    })
}

/// [`routes::ways_by`] for a node with one address.
pub fn ways<'a>(
    own_name: &str,
    own_ips: &[IpAddr],
    uplink: Option<&Uplink>,
    nodes: impl Iterator<Item = &'a Node>,
) -> Ways {
    routes::ways_by(own_name, own_ips, uplink.map(std::slice::from_ref).unwrap_or_default(), nodes)
}

/// A destination and the address that it is reached by.
pub type Routes = BTreeMap<Cidr, IpAddr>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cidr {
    pub address: IpAddr,
    pub length: u8,
}

/// [`ways`] without tunnels.
pub fn wanted<'a>(own_name: &str, own_ips: &[IpAddr], nodes: impl Iterator<Item = &'a Node>) -> Routes {
    let route = |(subnet, Way::Link(ip) | Way::Tunnel(ip)): (IpNet, Way)| {
        (Cidr { address: subnet.addr(), length: subnet.prefix_len() }, ip)
    };
    ways(own_name, own_ips, None, nodes).into_iter().map(route).collect()
}

/// A [`Kernel`] for [`Routes`].
pub struct Programmer(Kernel);

impl Programmer {
    /// Opens the socket and reads the routes that an earlier agent left.
    pub async fn start() -> Result<Programmer, routes::Error> {
        let mut kernel = Kernel::start()?;
        kernel.read().await?;
        Ok(Programmer(kernel))
    }

    /// Makes the kernel's table show exactly `wanted` among our routes.
    pub async fn apply(&mut self, wanted: &Routes) -> Result<(), routes::Error> {
        let mut links = Ways::new();
        for (cidr, ip) in wanted {
            links.insert(IpNet::new(cidr.address, cidr.length).map_err(io::Error::other)?, Way::Link(*ip));
        }
        self.0.apply(&links, None, None).await
    }
}

impl Kernel {
    /// [`Kernel::apply_for`] for a node with one subnet.
    pub async fn apply(
        &mut self,
        wanted: &Ways,
        uplink: Option<&Uplink>,
        own: Option<IpNet>,
    ) -> Result<(), routes::Error> {
        self.apply_for(wanted, uplink, own.as_slice()).await
    }
}

impl Notices {
    pub async fn disturbed(&mut self, uplink: Option<&Uplink>) -> bool {
        self.disturbed_on(uplink.map(std::slice::from_ref).unwrap_or_default(), |_| true).await
    }
}

/// Opens the port; the future serves until the process stops.
pub async fn open(
    context: Context,
    directory: Directory,
    address: SocketAddr,
    files: &TlsFiles,
) -> Result<BoxFuture<'static, Result<(), BoxError>>, server::Error> {
    open_with(context, directory, Arc::default(), address, files).await
}

/// The same with a meter that runs: only that can tell rates.
pub async fn open_with(
    context: Context,
    directory: Directory,
    meter: Arc<Meter>,
    address: SocketAddr,
    files: &TlsFiles,
) -> Result<BoxFuture<'static, Result<(), BoxError>>, server::Error> {
    server::open_traced(context, directory, meter, address, files, None).await
}

/// [`nodeagent_resources::spec`] under its released name, and in the terms of what the agent has seen and remembers of a pod.
pub mod spec {
    use k8s_openapi::api::core::v1::{Container, Pod};
    use nodeagent_pods::memory::PodVerdict;
    use nodeagent_pods::observation::Exit;
    pub use nodeagent_resources::spec::*;

    pub fn should_restart(pod: &Pod, container: &Container, role: Role, exit: &Exit) -> bool {
        nodeagent_resources::spec::should_restart(pod, container, role, exit.code)
    }

    pub fn grace_seconds(pod: &Pod, verdict: Option<&PodVerdict>) -> i64 {
        nodeagent_resources::spec::grace_seconds(pod, verdict.and_then(|verdict| verdict.grace))
    }
}
