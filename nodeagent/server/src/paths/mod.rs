//! Probes the paths to other nodes, for `keelson why` and `keelson doctor`. Nothing is sent until
//! an API server asks.
//!
//! Echoes into the pod network leave from this node's address in its pod CIDR, so that routes and
//! firewalls treat them as pod traffic. No pod is created, and no port has to be open for them.

mod arrivals;
mod echo;
mod targets;

use std::collections::{HashMap, HashSet};
use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use keelson_grpc::paths::node_paths_server::NodePaths;
use keelson_grpc::paths::{
    DescribeRequest, Layer, Path, ProbeRequest, ProbeResponse, Target, Targets,
};
use keelson_process::spawn_blocking;
use nodeagent_resources::spec;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::service::NodeService;

const MAX_TARGETS: usize = 256;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
static PARALLEL_PROBES: Semaphore = Semaphore::const_new(12);

#[tonic::async_trait]
impl NodePaths for NodeService {
    async fn describe(
        &self,
        request: Request<DescribeRequest>,
    ) -> Result<Response<Targets>, Status> {
        let (context, pods) = (self.context.clone(), self.directory.all());
        let open = pods
            .iter()
            .filter(|pod| !targets::is_isolated(request.get_ref(), pod));
        let open = HashSet::<&str>::from_iter(open.map(|pod| spec::uid(pod)));
        let mut sandboxes = context.runtime.sandboxes().await.unwrap_or_default();
        sandboxes.retain(|sandbox| sandbox.ready && open.contains(sandbox.pod.uid.as_str()));
        // The oldest pods are the least likely to end now, and the most likely to have an outdated
        // MTU.
        sandboxes.sort_by_key(|sandbox| sandbox.created_at);
        let targets = spawn_blocking(move || targets::find(&context, &sandboxes)).await;
        Ok(Response::new(Targets {
            targets: targets.map_err(|error| Status::internal(error.to_string()))?,
        }))
    }

    async fn probe(
        &self,
        request: Request<ProbeRequest>,
    ) -> Result<Response<ProbeResponse>, Status> {
        let _permit = PARALLEL_PROBES
            .try_acquire()
            .map_err(|_| Status::resource_exhausted("too many probes at once"))?;
        let ProbeRequest { own, peers } = request.into_inner();
        let own = own.unwrap_or_default().targets;
        let (mut connections, mut echoes) = (Vec::new(), HashMap::<IpAddr, Vec<_>>::new());
        let report = self
            .context
            .wireguard
            .as_ref()
            .and_then(|wireguard| wireguard.report())
            .unwrap_or_default();
        for (ip, mut path) in self.allowed_paths(peers) {
            if let Some(peer) = report
                .peers
                .get(&path.to)
                .filter(|_| matches!(path.layer(), Layer::Route | Layer::Pod))
            {
                // Pods learn a path's smaller MTU from their own node, so it is no fault.
                (path.wireguard, path.mtu) =
                    (peer.describe(&path.to).to_string(), path.mtu.min(peer.mtu));
            }
            if path.layer() == Layer::Port {
                connections.push(connect(ip, path));
            } else if let Some((source, own_mtu)) = source_for(&own, path.layer(), ip) {
                // TCP also agrees on the smaller MTU of its two ends.
                let mtu = path.mtu.min(own_mtu).min(nodeagent_host::network::MAX_MTU);
                echoes.entry(source).or_default().push((
                    ip,
                    Path {
                        mtu,
                        is_tunnel: self.takes_tunnel(ip),
                        ..path
                    },
                ));
            }
        }
        let measuring = echoes
            .into_iter()
            .map(|(source, paths)| spawn_blocking(move || echo::measure(source, paths)));
        let (mut paths, measured) = tokio::join!(join_all(connections), join_all(measuring));
        for outcome in measured.into_iter().flatten() {
            match outcome {
                Ok(more) => paths.extend(more),
                Err(error) => tracing::warn!(%error, "cannot send ICMP echoes to other nodes"),
            }
        }
        Ok(Response::new(ProbeResponse { paths }))
    }
}

impl NodeService {
    /// Keeps the targets that belong to their Node, as this agent knows it. A node on this very
    /// machine has no path.
    fn allowed_paths(&self, peers: HashMap<String, Targets>) -> Vec<(IpAddr, Path)> {
        let mut paths = Vec::new();
        for (name, Targets { targets }) in peers {
            let Some(node) = self
                .context
                .nodes
                .as_ref()
                .and_then(|nodes| nodes.get("", &name))
            else {
                continue;
            };
            if self
                .context
                .node
                .ips
                .iter()
                .any(|own| belongs_to(&node, Layer::Node, *own))
            {
                continue;
            }
            for Target {
                layer,
                address,
                port,
                mtu,
            } in targets
            {
                let path = Path {
                    to: name.clone(),
                    layer,
                    address,
                    port,
                    mtu,
                    ..Path::default()
                };
                let ip = path
                    .address
                    .parse()
                    .ok()
                    .filter(|ip| belongs_to(&node, path.layer(), *ip));
                paths.extend(ip.map(|ip| (ip, path)));
            }
        }
        paths.truncate(MAX_TARGETS);
        paths
    }

    /// The kernel picks the source address of the route's device, and the tunnel has one of the pod
    /// CIDR. Nothing is sent.
    fn takes_tunnel(&self, ip: IpAddr) -> bool {
        let socket = UdpSocket::bind(if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" });
        let source =
            socket.and_then(|socket| socket.connect((ip, 9)).and_then(|()| socket.local_addr()));
        source.is_ok_and(|source| {
            self.context
                .runtime
                .pod_cidrs()
                .iter()
                .any(|subnet| subnet.contains(&source.ip()))
        })
    }
}

fn belongs_to(node: &Node, layer: Layer, ip: IpAddr) -> bool {
    match layer {
        Layer::Port | Layer::Node => keelson_client::cloud::node_ips(node).contains(&ip),
        Layer::Route | Layer::Pod => keelson_client::nodes::pod_subnets(node)
            .iter()
            .any(|subnet| subnet.contains(&ip)),
    }
}

/// Returns the address from which `ip` is probed, and the largest MTU at this end.
fn source_for(own: &[Target], layer: Layer, ip: IpAddr) -> Option<(IpAddr, u32)> {
    let of_family = own
        .iter()
        .filter(|it| it.address.contains(':') == ip.is_ipv6());
    let alike = of_family.filter(|it| (it.layer() == Layer::Node) == (layer == Layer::Node));
    let source = alike.clone().find(|it| it.layer() != Layer::Pod)?;
    Some((source.address.parse().ok()?, alike.map(|it| it.mtu).max()?))
}

async fn connect(ip: IpAddr, path: Path) -> Path {
    let outcome =
        tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((ip, path.port as u16))).await;
    let is_refused =
        matches!(&outcome, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused);
    Path {
        sent: 1,
        received: matches!(outcome, Ok(Ok(_))).into(),
        is_refused,
        ..path
    }
}
