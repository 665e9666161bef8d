//! Reads the members of the mesh from Nodes. It does no I/O.
//!
//! A node writes most of its own Node, so nothing in a Node may give it another node's traffic.
//! Only the name, the UID, the age and the control-plane label are beyond the node's reach.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::annotation;
use keelson_mesh::{ANNOTATION, Announcement, PublicKey, is_overlay_address};
use serde::{Deserialize, Serialize};

const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// The maximum number of addresses that are taken from one list of a Node. A node needs only one of
/// each family.
const MAX_ADDRESSES: usize = 4;

pub fn announcement_of(node: &Node) -> Option<Announcement> {
    Announcement::parse(annotation(&node.metadata, ANNOTATION)?)
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub uid: String,
    created: i64,
    pub is_server: bool,
    /// The member's WireGuard key. Traffic for a member without a key is dropped.
    pub key: Option<PublicKey>,
    pub subnets: Vec<IpNet>,
    /// The addresses that the node claims. A worker gets the traffic for an address only after it
    /// has replied to a probe there.
    pub addresses: Vec<IpAddr>,
    /// The overlay addresses, which a node behind NAT has in place of `addresses`.
    pub overlay: Vec<IpAddr>,
    /// The addresses at which WireGuard may reach the node.
    pub endpoints: Vec<IpAddr>,
}

pub type Members = BTreeMap<String, Member>;

impl Member {
    /// Reads a member from its Node. `pods` has the cluster's pod range of each family.
    pub fn of(node: &Node, pods: &[IpNet]) -> Member {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let usable = |all: Vec<IpAddr>| {
            all.into_iter()
                .filter(|ip| is_usable(*ip, pods))
                .take(MAX_ADDRESSES)
        };
        let (overlay, addresses): (Vec<_>, Vec<_>) = usable(keelson_client::cloud::node_ips(node))
            .partition(|ip| is_overlay_address(name, *ip));
        let (key, endpoints) = announcement_of(node)
            .map(|it| (it.key, it.endpoints))
            .unzip();
        let subnets = node
            .spec
            .iter()
            .flat_map(|spec| spec.pod_cidrs.iter().flatten());
        let subnets = subnets.filter_map(|text| Some(text.parse::<IpNet>().ok()?.trunc()));
        Member {
            uid: node.metadata.uid.clone().unwrap_or_default(),
            created: node
                .metadata
                .creation_timestamp
                .as_ref()
                .map_or(0, |time| time.0.as_second()),
            is_server: node
                .metadata
                .labels
                .as_ref()
                .is_some_and(|labels| labels.contains_key(SERVER_LABEL)),
            key,
            subnets: subnets
                .filter(|subnet| pods.iter().any(|range| range.contains(subnet)))
                .collect(),
            endpoints: usable(endpoints.unwrap_or_default())
                .chain(addresses.iter().copied())
                .collect(),
            addresses,
            overlay,
        }
    }
}

/// Returns true for an ordinary address of one of the cluster's families, outside the pod range. An
/// endpoint among the pods would route the tunnel through itself.
fn is_usable(address: IpAddr, pods: &[IpNet]) -> bool {
    let is_special = match address {
        _ if address.is_loopback() || address.is_multicast() || address.is_unspecified() => true,
        IpAddr::V4(address) => address.is_link_local() || address.is_broadcast(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.to_ipv4_mapped().is_some()
        }
    };
    !is_special
        && pods
            .iter()
            .any(|range| range.addr().is_ipv4() == address.is_ipv4() && !range.contains(&address))
}

/// Removes conflicting claims to a key or a network: a server keeps its claim, and otherwise the
/// older Node does. The API server lets no node publish another node's key, so only an
/// administrator's edit leads to a conflict of keys.
pub fn without_conflicts(mut members: Members) -> Members {
    let mut by_rank = Vec::from_iter(members.values_mut());
    by_rank.sort_by_key(|member| (!member.is_server, member.created));
    let (mut keys, mut networks) = (HashSet::new(), BTreeSet::<IpNet>::new());
    let mut claim = |network: IpNet| {
        // The claimed networks are disjoint and sorted, so only the two neighbors can overlap.
        let is_inside = networks
            .range(..=network)
            .next_back()
            .is_some_and(|before| before.contains(&network));
        let is_around = networks
            .range(network..)
            .next()
            .is_some_and(|after| network.contains(after));
        !is_inside && !is_around && networks.insert(network)
    };
    for member in by_rank {
        member.key = member.key.filter(|key| keys.insert(*key));
        member.subnets.retain(|subnet| claim(*subnet));
        member.overlay.retain(|address| claim((*address).into()));
    }
    members
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn member(
        name: &str,
        year: u32,
        subnet: &str,
        address: &str,
        endpoints: &[&str],
    ) -> (String, Member) {
        let announcement = json!({ "key": PublicKey([7; 32]), "endpoints": endpoints }).to_string();
        let created = format!("{year}-01-01T00:00:00Z");
        let node = json!({
            "metadata": { "name": name, "creationTimestamp": created, "annotations": { ANNOTATION: announcement } },
            "spec": { "podCIDRs": [subnet] },
            "status": { "addresses": [{ "type": "InternalIP", "address": address }] },
        });
        let pods = ["10.244.0.0/16".parse().expect("a network")];
        (
            name.to_owned(),
            Member::of(&serde_json::from_value(node).expect("a node"), &pods),
        )
    }

    #[test]
    fn a_later_node_gets_neither_the_key_nor_any_address_of_an_earlier_one() {
        let overlay = keelson_mesh::overlay_address("old", false).to_string();
        let old = member("old", 2020, "10.244.1.0/24", &overlay, &[]);
        assert_eq!(
            (
                old.1.subnets.len(),
                old.1.overlay.len(),
                old.1.endpoints.len()
            ),
            (1, 1, 0)
        );
        for subnet in [
            "10.244.1.0/24",
            "10.244.1.128/25",
            "10.244.1.0/25",
            "10.244.0.0/17",
            "0.0.0.0/0",
            "192.0.2.0/24",
        ] {
            let members =
                without_conflicts([old.clone(), member("new", 2021, subnet, &overlay, &[])].into());
            let new = &members["new"];
            assert_eq!(
                (
                    &members["old"],
                    new.key,
                    new.subnets.len(),
                    new.overlay.len()
                ),
                (&old.1, None, 0, 0),
                "{subnet}"
            );
        }
    }

    #[test]
    fn no_endpoint_leads_into_the_tunnel_or_to_this_machine() {
        let endpoints = [
            "10.244.1.0",
            "127.0.0.1",
            "169.254.1.1",
            "224.0.0.1",
            "2001:db8::1",
            "198.51.100.1",
        ];
        let (_, member) = member("a", 2020, "10.244.1.0/24", "192.0.2.1", &endpoints);
        assert_eq!(
            format!("{:?}", member.endpoints),
            "[198.51.100.1, 192.0.2.1]"
        );
    }
}
