//! The addresses, ports and pod subnets of the cluster's nodes, which no Service can have.
//!
//! They are kept node by node, so a change of one node costs the same in a cluster of any size.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;

#[derive(Debug, Default)]
pub struct Nodes {
    by_name: HashMap<Arc<str>, Vec<Held>>,
    /// How many nodes have each.
    holders: HashMap<Held, usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Held {
    Subnet(IpNet),
    Address(IpAddr),
    /// The agent's TCP port, which stays the agent's while that does not run.
    Agent(SocketAddr),
}

impl Nodes {
    /// `None` for a node that is gone. Returns whether it holds anything else than before.
    pub fn set(&mut self, name: &Arc<str>, node: Option<&Node>) -> bool {
        let now = node.map(held_by).unwrap_or_default();
        let before = self.by_name.remove(name).unwrap_or_default();
        now.iter()
            .for_each(|held| *self.holders.entry(*held).or_default() += 1);
        for held in &before {
            match self.holders.get_mut(held) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.holders.remove(held)),
            }
        }
        let has_changed = before != now;
        if !now.is_empty() {
            self.by_name.insert(name.clone(), now);
        }
        has_changed
    }

    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_name.keys()
    }

    pub fn has_address(&self, address: IpAddr) -> bool {
        self.holders.contains_key(&Held::Address(address))
    }

    pub fn has_agent_at(&self, socket: SocketAddr) -> bool {
        self.holders.contains_key(&Held::Agent(socket))
    }

    pub fn has_pods_at(&self, address: IpAddr) -> bool {
        let mut around = std::iter::successors(Some(IpNet::from(address)), IpNet::supernet);
        around.any(|subnet| self.holders.contains_key(&Held::Subnet(subnet)))
    }
}

/// As its status lists them.
pub fn addresses(node: &Node) -> impl Iterator<Item = IpAddr> {
    let listed = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    listed.filter_map(|one| one.address.parse().ok())
}

pub fn external_addresses(node: &Node) -> Vec<IpAddr> {
    let listed = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    listed
        .filter(|one| one.type_ == "ExternalIP")
        .filter_map(|one| one.address.parse().ok())
        .collect()
}

fn held_by(node: &Node) -> Vec<Held> {
    let subnets = node
        .spec
        .iter()
        .flat_map(|spec| spec.pod_cidrs.iter().flatten());
    let subnets = subnets.filter_map(|subnet| subnet.parse::<IpNet>().ok());
    let mut held: Vec<Held> = subnets.map(|subnet| Held::Subnet(subnet.trunc())).collect();
    let agent = node
        .status
        .as_ref()
        .and_then(|status| status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref());
    let port = agent.and_then(|agent| u16::try_from(agent.port).ok());
    for address in addresses(node) {
        held.push(Held::Address(address));
        held.extend(port.map(|port| Held::Agent(SocketAddr::new(address, port))));
    }
    held.shrink_to_fit();
    held
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_comes_and_goes_and_the_others_keep_what_they_hold() {
        let node = |subnet: &str| -> Node {
            let status = json!({ "addresses": [{ "type": "InternalIP", "address": "192.0.2.1" }] });
            serde_json::from_value(json!({ "spec": { "podCIDRs": [subnet] }, "status": status }))
                .expect("a node")
        };
        let (mut nodes, first, second) = (Nodes::default(), "first".into(), "second".into());
        let shown = |nodes: &Nodes| {
            let [one, two] = [1, 2].map(|third| nodes.has_pods_at([10, 0, third, 9].into()));
            [one, two, nodes.has_address([192, 0, 2, 1].into())]
        };
        assert!(
            nodes.set(&first, Some(&node("10.0.1.0/24")))
                && nodes.set(&second, Some(&node("10.0.2.7/24")))
        );
        assert!(
            !nodes.set(&first, Some(&node("10.0.1.0/24"))),
            "a heartbeat has no Service planned again"
        );
        assert_eq!(shown(&nodes), [true, true, true]);
        assert!(nodes.set(&first, None));
        assert_eq!(
            shown(&nodes),
            [false, true, true],
            "the other node still has the address"
        );
        assert!(nodes.set(&second, None));
        assert!(nodes.holders.is_empty() && nodes.by_name.is_empty());
    }
}
