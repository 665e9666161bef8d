//! What earlier releases offer and the agent has outgrown: old names, and functions for a node with one address family or without a
//! later feature. Each is a thin layer over what the agent calls.

pub mod options;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Container, Node, Pod};
use keelson_client::informer::Informer;
use keelson_process::BoxError;
use keelson_process::identity::TlsFiles;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::context::Context;
use crate::eviction::{Evictor, Soft};
use crate::images::collector::{self, Policy};
use crate::machine::pressure::{Lasting, Pressure, Readings, Shortage};
use crate::network::{self, Network};
use crate::node::cni_config::{self, Outcome};
use crate::node::heartbeat::Heartbeat;
use crate::node::routes::{self, Kernel, Notices, Uplink, Way, Ways};
use crate::node::{forwarding, watch};
use crate::node_facts::ClusterDns;
use crate::pods::dispatcher::Directory;
use crate::pods::dns;
use crate::pods::security::{self, Defaults};
use crate::runtime::{self, ContainerSpec, DnsConfig, Runtime, Sandbox, SandboxSpec, Security};
use crate::server;
use crate::usage::Meter;

impl Soft {
    #[deprecated = "use `evaluate`"]
    pub fn judge(&mut self, readings: &Readings, now: Instant) -> Option<(Shortage, bool)> {
        self.evaluate(readings, now)
    }
}

impl Lasting {
    #[deprecated = "use `evaluate`"]
    pub fn judge(&mut self, short: Pressure, now: Instant) -> Pressure {
        self.evaluate(short, now)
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

impl Network {
    pub async fn add(&self, pod: &network::Pod<'_>) -> Result<Vec<IpAddr>, network::Error> {
        self.add_with(pod, None).await
    }
}

impl Runtime {
    pub async fn connect(options: runtime::Options) -> Result<Runtime, runtime::Error> {
        Self::connect_on(options, std::net::Ipv4Addr::LOCALHOST.into()).await
    }

    pub async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<Sandbox, runtime::Error> {
        self.create_sandbox_with(spec, Default::default()).await
    }

    pub async fn create_container(
        &self,
        sandbox: &Sandbox,
        spec: &ContainerSpec,
    ) -> Result<runtime::Container, runtime::Error> {
        self.create_container_with(sandbox, spec, Default::default()).await
    }

    pub async fn start_container(&self, id: &str) -> Result<runtime::Container, runtime::Error> {
        self.start_container_with(id, Default::default(), || Ok(())).await
    }

    /// What a container wrote over its image, and its logs.
    pub async fn space(&self, container: &runtime::Container) -> Result<runtime::Space, runtime::Error> {
        let logs =
            runtime::Space::of_logs(container).await.map_err(runtime::Error::io("measuring", &container.log_path))?;
        Ok([self.written(container).await?, logs].into_iter().sum())
    }

    pub fn keep_pods_in(&self, subnet: IpNet) {
        self.keep_pods_in_all(&[subnet]);
    }
}

/// On a node with the kubelet's defaults.
pub fn merged(pod: &Pod, container: &Container) -> Security {
    security::merged_with(
        pod,
        container,
        Defaults { seccomp_profiles: Path::new("/var/lib/kubelet/seccomp"), seccomp: false },
    )
}

/// [`dns::config_and_warnings`] without the warnings.
pub fn dns_config(pod: &Pod, cluster: &ClusterDns, host: &DnsConfig) -> DnsConfig {
    dns::config_and_warnings(pod, cluster, host).0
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

/// [`crate::spec`] under its released name, and in the terms of what the agent has seen and remembers of a pod.
pub mod spec {
    use k8s_openapi::api::core::v1::{Container, Pod};

    use crate::pods::memory::PodVerdict;
    use crate::pods::observation::Exit;

    pub use crate::spec::*;

    pub fn should_restart(pod: &Pod, container: &Container, role: Role, exit: &Exit) -> bool {
        crate::spec::should_restart(pod, container, role, exit.code)
    }

    pub fn grace_seconds(pod: &Pod, verdict: Option<&PodVerdict>) -> i64 {
        crate::spec::grace_seconds(pod, verdict.and_then(|verdict| verdict.grace))
    }
}

pub mod local_volumes {
    use keelson_process::BoxError;

    use crate::context::Context;
    use crate::volumes::directories::Directories;

    /// Runs until the process stops.
    pub async fn run(context: Context, directories: Directories) -> Result<(), BoxError> {
        crate::local_volumes::run(crate::local_volumes::watch(&context), context, directories, Default::default()).await
    }
}
