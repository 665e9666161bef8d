//! The routes that this node needs, kept node by node: a change of one node costs the same in a
//! cluster of any size. Pure.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ipnet::IpNet;

use super::routes::{Way, Ways};

#[derive(Default)]
pub(super) struct WantedRoutes {
    /// The pod subnets of each node to which there is a route.
    subnets: HashMap<Arc<str>, Vec<IpNet>>,
    /// The nodes that claim each subnet. If two nodes claim one subnet, the node with the later
    /// name gets its traffic.
    claims: BTreeMap<IpNet, Vec<(Arc<str>, Way)>>,
    /// How many of the routes lead through the tunnel.
    tunnels: usize,
}

impl WantedRoutes {
    /// Replaces the ways to a node. Returns the routes that have changed by that, with `None` for
    /// one that has to go.
    pub fn set(&mut self, node: &Arc<str>, ways: &Ways) -> Vec<(IpNet, Option<Way>)> {
        let mut subnets = match ways.is_empty() {
            true => self.subnets.remove(node),
            false => self
                .subnets
                .insert(node.clone(), ways.keys().copied().collect()),
        }
        .unwrap_or_default();
        subnets.retain(|subnet| !ways.contains_key(subnet));
        let mut changed = Vec::new();
        for subnet in subnets.into_iter().chain(ways.keys().copied()) {
            let claims = self.claims.entry(subnet).or_default();
            let before = in_force(claims);
            claims.retain(|(claimant, _)| claimant != node);
            claims.extend(ways.get(&subnet).map(|way| (node.clone(), *way)));
            let after = in_force(claims);
            if after.is_none() {
                self.claims.remove(&subnet);
            }
            if before != after {
                let is_tunnel = |way| usize::from(matches!(way, Some(Way::Tunnel(_))));
                self.tunnels = self.tunnels + is_tunnel(after) - is_tunnel(before);
                changed.push((subnet, after));
            }
        }
        changed
    }

    pub fn all(&self) -> Ways {
        self.claims
            .iter()
            .filter_map(|(subnet, claims)| Some((*subnet, in_force(claims)?)))
            .collect()
    }

    pub fn has_tunnel(&self) -> bool {
        self.tunnels > 0
    }
}

fn in_force(claims: &[(Arc<str>, Way)]) -> Option<Way> {
    claims
        .iter()
        .max_by_key(|(node, _)| node)
        .map(|(_, way)| *way)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn subnet(number: u8) -> IpNet {
        IpNet::new_assert([10, 244, number, 0].into(), 24)
    }

    #[test]
    fn a_change_of_one_node_touches_only_its_routes() {
        let address = |number| IpAddr::from([192, 0, 2, number]);
        let mut wanted = WantedRoutes::default();
        let mut set = |node: &str, ways: &[(u8, Way)]| {
            let changed = wanted.set(
                &node.into(),
                &ways
                    .iter()
                    .map(|(number, way)| (subnet(*number), *way))
                    .collect(),
            );
            (changed, wanted.all().len(), wanted.has_tunnel())
        };
        for number in 0..200 {
            set(
                &format!("node-{number}"),
                &[(number, Way::Link(address(number)))],
            );
        }
        let (near, far) = (Way::Link(address(7)), Way::Tunnel(address(201)));
        assert_eq!(
            set("node-7", &[(7, near)]),
            (vec![], 200, false),
            "a heartbeat"
        );
        assert_eq!(
            set("rival", &[(7, far)]),
            (vec![(subnet(7), Some(far))], 200, true)
        );
        assert_eq!(
            set("node-7", &[(7, near)]),
            (vec![], 200, true),
            "the later name keeps the subnet"
        );
        assert_eq!(
            set("rival", &[]),
            (vec![(subnet(7), Some(near))], 200, false)
        );
        let moved = vec![(subnet(7), None), (subnet(222), Some(near))];
        assert_eq!(set("node-7", &[(222, near)]), (moved, 200, false));
        assert_eq!(set("node-7", &[]), (vec![(subnet(222), None)], 199, false));
    }
}
