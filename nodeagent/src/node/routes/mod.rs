//! The ways to the pods of other nodes: by a plain route to a node on the same link, through a
//! tunnel to one elsewhere.
//!
//! Which one it is follows from addresses and a label, so both ends of a pair come to the same
//! result: two nodes share a link if the one's address lies in the network of the interface that
//! has the other's. The tunnel is VXLAN in its form for IP packets (VXLAN-GPE): one device for all
//! nodes, and each route says where its packets are sent, so nothing else has to be kept for a
//! node. The tunnel runs between the nodes' first addresses and carries both families, so pods have
//! the second family also where their nodes lack it.
//!
//! A cloud's network drops packets from addresses that it does not know, so a node with a cloud
//! provider takes the tunnel. Once the cloud's route controller has made routes to both nodes of a
//! pair, they need no route of ours.

mod error;
mod kernel;
mod notices;
mod tunnel;

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use error::Error;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::cloud;
use keelson_client::nodes::pod_subnets;
use keelson_mesh::TUNNEL_LABEL;
pub use kernel::Kernel;
use nodeagent_host::network::MAX_MTU;
pub use notices::Notices;

/// What a tunnel adds to each packet, at most: the figure that upstream's network plugins reckon
/// with.
const TUNNEL_OVERHEAD: u32 = 50;
const TUNNEL_OVERHEAD_IPV6: u32 = 70;

/// The interface that has the node's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uplink {
    pub index: u32,
    pub network: IpNet,
    pub mtu: u32,
}

impl Uplink {
    /// Returns the uplink as if it were so narrow that the tunnel's MTU is at most `limit`.
    pub(super) fn narrowed(&self, limit: u32) -> Uplink {
        Uplink {
            mtu: self.mtu.min(limit.saturating_add(self.tunnel_overhead())),
            ..self.clone()
        }
    }

    fn tunnel_mtu(&self) -> u32 {
        self.mtu.saturating_sub(self.tunnel_overhead())
    }

    fn tunnel_overhead(&self) -> u32 {
        if self.network.addr().is_ipv4() {
            TUNNEL_OVERHEAD
        } else {
            TUNNEL_OVERHEAD_IPV6
        }
    }
}

/// How a node is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Link(IpAddr),
    Tunnel(IpAddr),
}

/// Subnets of pods, and how the node of each is reached.
pub type Ways = BTreeMap<IpNet, Way>;

/// The routes that this node needs: pure. It has an uplink for each of its addresses, in their
/// order. Without any, every node counts as a neighbour.
pub fn ways<'a>(
    own_name: &str,
    own_ips: &[IpAddr],
    uplinks: &[Uplink],
    nodes: impl Iterator<Item = &'a Node>,
) -> Ways {
    let (own, others): (Vec<_>, Vec<_>) =
        nodes.partition(|node| node.metadata.name.as_deref() == Some(own_name));
    let origin = Origin::new(own.first().copied(), own_ips, uplinks);
    others
        .into_iter()
        .flat_map(|node| origin.ways_to(node))
        .collect()
}

/// What the ways to other nodes depend on at this end.
pub(super) struct Origin {
    ips: Vec<IpAddr>,
    uplinks: Vec<Uplink>,
    wants_tunnels: bool,
    is_routed_by_cloud: bool,
}

impl Origin {
    pub fn new(own: Option<&Node>, ips: &[IpAddr], uplinks: &[Uplink]) -> Origin {
        Origin {
            ips: ips.to_vec(),
            uplinks: uplinks.to_vec(),
            wants_tunnels: own.is_some_and(wants_tunnels),
            is_routed_by_cloud: own.is_some_and(is_routed_by_cloud),
        }
    }

    pub fn ways_to(&self, node: &Node) -> Ways {
        if self.is_routed_by_cloud && is_routed_by_cloud(node) {
            return Ways::new();
        }
        let internal = cloud::node_ips(node);
        // A node at our own address is this machine under another name: there is no way to route to
        // it.
        if internal.iter().any(|ip| self.ips.contains(ip)) {
            return Ways::new();
        }
        let of_family = |like: IpNet| {
            internal
                .iter()
                .copied()
                .find(|ip| ip.is_ipv4() == like.addr().is_ipv4())
        };
        let is_near = |ip: &IpAddr| {
            let shares_a_link = self
                .uplinks
                .iter()
                .any(|uplink| uplink.network.contains(ip));
            self.uplinks.is_empty()
                || (shares_a_link && !self.wants_tunnels && !wants_tunnels(node))
        };
        let tunnel = self
            .uplinks
            .first()
            .and_then(|uplink| of_family(uplink.network))
            .map(Way::Tunnel);
        let way = |subnet| {
            Some((
                subnet,
                of_family(subnet)
                    .filter(is_near)
                    .map(Way::Link)
                    .or(tunnel)?,
            ))
        };
        pod_subnets(node).into_iter().filter_map(way).collect()
    }
}

fn is_routed_by_cloud(node: &Node) -> bool {
    let mut conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    cloud::has_provider(node)
        && !has_tunnel_label(node)
        && conditions.any(|it| {
            it.type_ == "NetworkUnavailable" && it.reason.as_deref() == Some("RouteCreated")
        })
}

fn wants_tunnels(node: &Node) -> bool {
    has_tunnel_label(node) || cloud::has_provider(node)
}

fn has_tunnel_label(node: &Node) -> bool {
    node.metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(TUNNEL_LABEL))
        .is_some_and(|value| value == "always")
}

/// What a pod may send in one packet so that it arrives wherever its way leads.
pub fn pod_mtu(uplink: &Uplink, routes: &Ways) -> u32 {
    let mtu = uplink.mtu.min(MAX_MTU);
    let has_tunnel = routes.values().any(|way| matches!(way, Way::Tunnel(_)));
    if has_tunnel {
        mtu.saturating_sub(uplink.tunnel_overhead())
    } else {
        mtu
    }
}

/// The same with the uplinks of [`ways`]; none without any.
pub(super) fn pod_mtu_by(uplinks: &[Uplink], routes: &Ways) -> Option<u32> {
    Some(
        uplinks
            .iter()
            .map(|uplink| uplink.mtu)
            .fold(pod_mtu(uplinks.first()?, routes), u32::min),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, cidr: &str, ip: &str) -> Node {
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": {"podCIDR": cidr},
            "status": {"addresses": [{"type": "Hostname", "address": name}, {"type": "InternalIP", "address": ip}]}}))
        .expect("a node")
    }

    #[test]
    fn neighbours_have_routes_and_others_tunnels() {
        let nodes = [
            node("a", "10.244.0.0/24", "192.0.2.1"),
            node("b", "10.244.1.0/24", "192.0.2.2"),
            node("c", "10.244.2.0/24", "192.0.2.1"),
            node("d", "nonsense", "192.0.2.4"),
            node("e", "10.244.4.0/24", "fd00::5"),
            node("f", "10.244.5.0/24", "198.51.100.2"),
        ];
        let own = ["192.0.2.1".parse().expect("an address")];
        let uplink = Uplink {
            index: 2,
            network: "192.0.2.1/24".parse().expect("a network"),
            mtu: 1500,
        };
        let shown = |uplink: Option<&Uplink>| -> Vec<String> {
            let routes = ways(
                "a",
                &own,
                uplink.map(std::slice::from_ref).unwrap_or_default(),
                nodes.iter(),
            );
            routes
                .iter()
                .map(|(subnet, way)| format!("{subnet} {way:?}"))
                .collect()
        };
        assert_eq!(
            shown(Some(&uplink)),
            [
                "10.244.1.0/24 Link(192.0.2.2)",
                "10.244.5.0/24 Tunnel(198.51.100.2)"
            ]
        );
        assert_eq!(
            shown(None),
            [
                "10.244.1.0/24 Link(192.0.2.2)",
                "10.244.5.0/24 Link(198.51.100.2)"
            ]
        );
    }

    #[test]
    fn the_second_family_takes_the_link_where_both_nodes_have_it_and_else_the_tunnel_of_the_first()
    {
        let uplinks = ["192.0.2.1/24", "2001:db8::1/64"].map(|network| Uplink {
            index: 2,
            network: network.parse().expect("a network"),
            mtu: 1500,
        });
        for (uplinks, second_ip, expected) in [
            (&uplinks[..], "2001:db8::2", "Link(2001:db8::2)"),
            (&uplinks[..], "2001:db8:1::2", "Tunnel(192.0.2.2)"),
            (&uplinks[..], "none", "Tunnel(192.0.2.2)"),
            (&uplinks[..1], "2001:db8::2", "Tunnel(192.0.2.2)"),
        ] {
            let addresses =
                ["192.0.2.2", second_ip].map(|ip| json!({"type": "InternalIP", "address": ip}));
            let node = json!({"spec": {"podCIDRs": ["10.244.1.0/24", "fd00:1::/64"]}, "status": {"addresses": addresses}});
            let node: Node = serde_json::from_value(node).expect("a node");
            let ways: Vec<Way> = ways("a", &[], uplinks, [&node].into_iter())
                .into_values()
                .collect();
            assert_eq!(
                format!("{ways:?}"),
                format!("[Link(192.0.2.2), {expected}]")
            );
        }
    }

    #[test]
    fn pods_leave_room_for_the_tunnel_where_there_is_one() {
        let uplink = |mtu| Uplink {
            index: 2,
            network: "192.0.2.1/24".parse().expect("a network"),
            mtu,
        };
        let far = IpAddr::from([198, 51, 100, 2]);
        let routes = |way| Ways::from([("10.244.1.0/24".parse().expect("a network"), way)]);
        for (mtu, way, expected) in [
            (1500, Way::Link(far), 1500),
            (1500, Way::Tunnel(far), 1450),
            (65536, Way::Link(far), 9000),
        ] {
            assert_eq!(
                pod_mtu(&uplink(mtu), &routes(way)),
                expected,
                "{mtu} {way:?}"
            );
        }
    }
}
