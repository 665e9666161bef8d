//! Keeps the routes of the nodes' addresses away from exclusive addresses.
//!
//! A gateway listens on all addresses of its node, so it also gets the connections to an own
//! address's other ports.

use std::net::IpAddr;

use super::{Objects, Plan};
use crate::addresses::{all_of, is_exclusive};
use crate::table::{Frontend, Site};

pub(super) fn addresses(objects: &Objects) -> impl Iterator<Item = IpAddr> {
    let marked = objects
        .services
        .iter()
        .filter(|service| is_exclusive(service));
    marked
        .flat_map(|service| all_of(service))
        .filter(|address| !objects.node_addresses.contains(address))
}

/// Gives each exclusive address an empty frontend on the ports where it has none. ACME's challenges
/// are still served there.
pub(super) fn close_other_ports(objects: &Objects, plan: &mut Plan) {
    let shared = plan
        .table
        .frontends
        .iter()
        .filter(|(site, _)| site.address.is_none());
    let ports = Vec::from_iter(shared.map(|(site, frontend)| (site.port, frontend.tls)));
    for address in addresses(objects) {
        for &(port, tls) in &ports {
            let site = Site {
                address: Some(address),
                port,
            };
            plan.table
                .frontends
                .entry(site)
                .or_insert_with(|| Frontend {
                    tls,
                    ..Frontend::default()
                });
        }
    }
}
