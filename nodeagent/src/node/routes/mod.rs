//! The ways to the pods of other nodes: by a plain route to a node on the same link, through a tunnel to one elsewhere.
//!
//! Which one it is follows from addresses and a label, so both ends of a pair come to the same answer: two nodes share a link if
//! the one's address lies in the network of the interface that has the other's. The tunnel is VXLAN in its form for IP packets
//! (VXLAN-GPE): one device for all nodes, and each route says where its packets are sent, so nothing else has to be kept for
//! a node.

mod error;
mod kernel;
mod neighbours;
mod notices;
mod tunnel;

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

pub use error::Error;
pub use kernel::Kernel;
pub use neighbours::{Cidr, Programmer, Routes, wanted};
pub use notices::Notices;

/// What a tunnel adds to each packet, at most: the figure that upstream's network plugins reckon with.
const TUNNEL_OVERHEAD: u32 = 50;
/// Of interfaces that carry more than any Ethernet does, such as loopback.
const LARGEST_MTU: u32 = 9000;

/// With the value `always` on either of two nodes: their link drops packets from addresses that it has not given out, as clouds' do.
const TUNNEL_LABEL: &str = "keelson.dev/tunnel";

/// The interface that has the node's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Uplink {
    pub index: u32,
    pub network: IpNet,
    pub mtu: u32,
}

/// How a node is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Link(IpAddr),
    Tunnel(IpAddr),
}

/// Subnets of pods, and how the node of each is reached.
pub type Ways = BTreeMap<IpNet, Way>;

/// The routes that this node needs: pure. Without an uplink every node counts as a neighbour.
pub fn ways<'a>(
    own_name: &str,
    own_ips: &[IpAddr],
    uplink: Option<&Uplink>,
    nodes: impl Iterator<Item = &'a Node>,
) -> Ways {
    let mut routes = Ways::new();
    let (own, others): (Vec<_>, Vec<_>) = nodes.partition(|node| node.metadata.name.as_deref() == Some(own_name));
    let own_wish = own.into_iter().any(wants_tunnels);
    for node in others {
        let addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
        let internal: Vec<IpAddr> = addresses
            .filter(|address| address.type_ == "InternalIP")
            .filter_map(|address| address.address.parse().ok())
            .collect();
        for subnet in subnets(node) {
            let ip = internal.iter().find(|ip| ip.is_ipv4() == subnet.addr().is_ipv4());
            // A node at our own address is this machine under another name: there is no way to route to it.
            if let Some(ip) = ip.filter(|ip| !own_ips.contains(ip)) {
                let is_near = uplink.is_none_or(|uplink| {
                    uplink.network.addr().is_ipv4() != ip.is_ipv4()
                        || (uplink.network.contains(ip) && !own_wish && !wants_tunnels(node))
                });
                routes.insert(subnet, if is_near { Way::Link(*ip) } else { Way::Tunnel(*ip) });
            }
        }
    }
    routes
}

fn wants_tunnels(node: &Node) -> bool {
    node.metadata.labels.as_ref().and_then(|labels| labels.get(TUNNEL_LABEL)).is_some_and(|value| value == "always")
}

/// Where a node's pods have their addresses.
pub fn subnets(node: &Node) -> Vec<IpNet> {
    let Some(spec) = &node.spec else { return Vec::new() };
    let texts = match &spec.pod_cidrs {
        Some(all) if !all.is_empty() => all.clone(),
        _ => spec.pod_cidr.clone().into_iter().collect(),
    };
    texts.iter().filter_map(|text| text.parse::<IpNet>().ok()).map(|subnet| subnet.trunc()).collect()
}

/// What a pod may send in one packet so that it arrives wherever its way leads.
pub fn pod_mtu(uplink: &Uplink, routes: &Ways) -> u32 {
    let mtu = uplink.mtu.min(LARGEST_MTU);
    let has_tunnel = routes.values().any(|way| matches!(way, Way::Tunnel(_)));
    if has_tunnel { mtu.saturating_sub(TUNNEL_OVERHEAD) } else { mtu }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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
        let uplink = Uplink { index: 2, network: "192.0.2.1/24".parse().expect("a network"), mtu: 1500 };
        let shown = |uplink: Option<&Uplink>| -> Vec<String> {
            let routes = ways("a", &own, uplink, nodes.iter());
            routes.iter().map(|(subnet, way)| format!("{subnet} {way:?}")).collect()
        };
        assert_eq!(shown(Some(&uplink)), ["10.244.1.0/24 Link(192.0.2.2)", "10.244.5.0/24 Tunnel(198.51.100.2)"]);
        assert_eq!(shown(None), ["10.244.1.0/24 Link(192.0.2.2)", "10.244.5.0/24 Link(198.51.100.2)"]);
    }

    #[test]
    fn pods_leave_room_for_the_tunnel_where_there_is_one() {
        let uplink = |mtu| Uplink { index: 2, network: "192.0.2.1/24".parse().expect("a network"), mtu };
        let far = IpAddr::from([198, 51, 100, 2]);
        let routes = |way| Ways::from([("10.244.1.0/24".parse().expect("a network"), way)]);
        for (mtu, way, expected) in
            [(1500, Way::Link(far), 1500), (1500, Way::Tunnel(far), 1450), (65536, Way::Link(far), 9000)]
        {
            assert_eq!(pod_mtu(&uplink(mtu), &routes(way)), expected, "{mtu} {way:?}");
        }
    }
}
