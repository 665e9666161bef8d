//! Keeps the node's part of the pod network: its own subnet, and the ways to the pods of other
//! nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::Cached as _;
use keelson_client::informer::{Event, Informer};
use keelson_mesh::MIN_IPV6_MTU;
use keelson_process::BoxError;
use nodeagent_pods::context::Context;
use nodeagent_pods::wireguard;
use tokio::sync::Notify;

pub use super::cni_config::Network;
use super::cni_config::{self, Outcome};
use super::routes::{self, Kernel, Notices, Origin, Uplink, Ways};
use super::wanted_routes::WantedRoutes;

const RETRY: Duration = Duration::from_secs(5);
/// How long to wait after a change to a link or route, since more changes usually follow.
const SETTLE: Duration = Duration::from_millis(100);

/// Runs until the process stops. `pods` has the cluster's range of each family. `changed` is
/// notified when the node's network has become ready or otherwise, and when its object is another.
pub(crate) async fn run(
    context: Context,
    nodes: Informer<Node>,
    network: Network,
    pods: &[IpNet],
    changed: Arc<Notify>,
) -> Result<(), BoxError> {
    keelson_files::overwrite("/proc/sys/net/ipv4/ip_forward", "1").unwrap_or_else(
        |error| tracing::warn!(%error, "cannot switch IP forwarding on: pods reach their own node only"),
    );
    if pods.iter().any(|range| range.addr().is_ipv6())
        && let Err(error) = keelson_nftables::forwarding::enable_ipv6()
    {
        tracing::warn!(%error, "cannot switch IPv6 forwarding on: by IPv6, pods reach their own node only");
    }
    let mut notices = Notices::open()?;
    let mut follower = Follower {
        kernel: Kernel::start()?,
        uplinks: Vec::new(),
        pods: pods.to_vec(),
        uid: None,
        origin: Origin::new(None, &[], &[]),
        first_subnet: None,
        wanted: WantedRoutes::default(),
        context: context.clone(),
        nodes: nodes.clone(),
        network,
        changed,
    };
    let mut changes = nodes.subscribe();
    let (mut disturbed, mut events) = (true, Vec::new());
    loop {
        // Before the first full state, routes of an earlier agent are left alone.
        let has_synced = nodes.has_synced();
        let outcome = match (has_synced, disturbed) {
            (false, _) => Ok(()),
            (true, true) => follower.sync(true).await,
            (true, false) => follower.follow(&events).await,
        };
        events = Vec::new();
        let retry = outcome.is_err();
        disturbed = retry || !has_synced;
        if let Err(error) = outcome {
            tracing::warn!(%error, "pods of other nodes may not be reachable");
        }
        tokio::select! {
            batch = changes.batch() => match batch {
                Some(batch) => events = batch,
                None => return Ok(()),
            },
            synced = nodes.synced(), if !has_synced => if !synced { return Ok(()) },
            heard = notices.disturbed(&follower.uplinks, |subnet| follower.kernel.has_route_to(subnet)) => {
                tokio::time::sleep(SETTLE).await;
                if !heard {
                    notices = Notices::open()?;
                }
                disturbed = true;
            }
            () = tokio::time::sleep(RETRY), if retry => {}
            () = context.process.shutdown.begun() => return Ok(()),
        }
    }
}

struct Follower {
    context: Context,
    nodes: Informer<Node>,
    network: Network,
    changed: Arc<Notify>,
    kernel: Kernel,
    /// The cluster's range of each family.
    pods: Vec<IpNet>,
    /// The interfaces that have the node's addresses, in their order; none while the first address
    /// is missing.
    uplinks: Vec<Uplink>,
    /// The UID of the Node object.
    uid: Option<String>,
    origin: Origin,
    first_subnet: Option<IpNet>,
    wanted: WantedRoutes,
}

impl Follower {
    /// A change of another node concerns only the routes to that one, unless it is the first to
    /// need the tunnel or the last.
    async fn follow(&mut self, events: &[Event<Node>]) -> Result<(), routes::Error> {
        let (had_tunnel, mut routes) = (self.wanted.has_tunnel(), Vec::new());
        for event in events {
            let key = match event {
                Event::Applied { new: node, .. } | Event::Deleted(node) => node.key(),
                Event::Resync => return self.sync(false).await,
            };
            if *key.name == *self.context.node.name {
                return self.sync(false).await;
            }
            let node = self
                .nodes
                .get_key(&key)
                .filter(|_| !self.network.bridge.is_empty());
            let ways = node.map(|node| self.ways_to(&node)).unwrap_or_default();
            routes.extend(self.wanted.set(&key.name, &ways));
            if self.wanted.has_tunnel() != had_tunnel {
                return self.sync(false).await;
            }
        }
        self.kernel.change(routes).await
    }

    /// A second family waits until the node has been told its range: the proxy, which enforces
    /// policies, is told with it.
    fn is_in_use(&self, subnet: &IpNet) -> bool {
        self.first_subnet
            .iter()
            .chain(&self.pods)
            .any(|it| it.addr().is_ipv4() == subnet.addr().is_ipv4())
    }

    fn ways_to(&self, node: &Node) -> Ways {
        if self.context.wireguard.is_some() {
            return Ways::new();
        }
        let mut ways = self.origin.ways_to(node);
        ways.retain(|subnet, _| self.is_in_use(subnet));
        ways
    }

    /// Computes everything anew. `disturbed`: somebody has changed links, addresses or routes.
    async fn sync(&mut self, disturbed: bool) -> Result<(), routes::Error> {
        let facts = &self.context.node;
        if disturbed {
            self.kernel.read().await?;
            self.uplinks.clear();
            for ip in &facts.ips {
                let Some(uplink) = self.kernel.uplink(*ip).await? else {
                    break;
                };
                self.uplinks.push(uplink);
            }
        }
        let own = self.nodes.get("", &facts.name);
        let uid = own.as_ref().and_then(|node| node.metadata.uid.clone());
        if uid != self.uid {
            // Deleted, or made anew: the heartbeat has to know.
            self.uid = uid;
            self.changed.notify_one();
        }
        self.origin = Origin::new(own.as_deref(), &facts.ips, &self.uplinks);
        let mut subnets = own
            .map(|node| keelson_client::nodes::pod_subnets(&node))
            .unwrap_or_default();
        self.first_subnet = subnets.first().copied();
        subnets.retain(|subnet| self.is_in_use(subnet));
        self.context.runtime.set_pod_cidrs(&subnets);
        if self.network.bridge.is_empty() {
            // Another plugin makes the routes. Those of an earlier agent go.
            return self.kernel.apply(&Ways::new(), None, &[]).await;
        }
        self.wanted = WantedRoutes::default();
        for (key, node) in self
            .nodes
            .store()
            .iter()
            .filter(|(key, _)| *key.name != *facts.name)
        {
            self.wanted.set(&key.name, &self.ways_to(node));
        }
        let wanted = self.wanted.all();
        let floor = if subnets.iter().any(|subnet| subnet.addr().is_ipv6()) {
            MIN_IPV6_MTU
        } else {
            0
        };
        let link_mtu = routes::pod_mtu_by(&self.uplinks, &wanted);
        let encrypted_mtu = self
            .context
            .wireguard
            .as_ref()
            .map(|_| wireguard::pod_mtu(link_mtu).max(floor));
        let limit = self.context.max_pod_mtu.map(|limit| limit.max(floor));
        if !subnets.is_empty() {
            self.configure(
                &subnets,
                [link_mtu, encrypted_mtu, limit].into_iter().flatten().min(),
            );
        }
        if let Some(mtu) = encrypted_mtu.filter(|_| disturbed) {
            wireguard::lower_mtu_of_running_pods(&self.context.runtime, &self.network.bridge, mtu)
                .await;
        }
        // Running pods keep their MTU, but learn the tunnel's by ICMP.
        let uplink = self
            .uplinks
            .first()
            .map(|uplink| uplink.narrowed(limit.unwrap_or(u32::MAX)));
        self.kernel.apply(&wanted, uplink.as_ref(), &subnets).await
    }

    /// Gives the node's pods their addresses in its subnets, also when those are others than
    /// before.
    fn configure(&self, subnets: &[IpNet], mtu: Option<u32>) {
        let outcome = cni_config::keep(&self.network, &self.pods, subnets, mtu);
        let own_mtu = mtu.filter(|_| !matches!(outcome, Ok(Outcome::Foreign)));
        self.context
            .pod_mtu
            .store(own_mtu.unwrap_or(0), Ordering::Relaxed);
        match outcome {
            Ok(Outcome::Foreign) => return,
            Ok(Outcome::Kept) => {}
            Ok(Outcome::Written(path)) => {
                tracing::info!(path = %path.display(), ?subnets, "wrote the CNI configuration");
                self.changed.notify_one();
            }
            Err(error) => {
                let directory = self.network.cni_conf_dir.display();
                tracing::warn!(%error, %directory, "cannot write the CNI configuration");
            }
        }
        self.context.runtime.keep_pods_in(subnets);
    }
}
