//! Replies between two pods on one bridge.
//!
//! A pod that connects to a Service whose endpoint is on the same bridge would get its replies past
//! the node, by an address that it never spoke to. Where the kernel shows bridged packets to the
//! tables of IP (br_netfilter) they are translated there. Elsewhere a table for the bridge lifts
//! what pods send each other up to the node, which routes it: so endpoints still see their clients'
//! addresses.

use std::collections::HashMap;
use std::net::IpAddr;

use ipnet::IpNet;
use keelson_nftables::fields::{ether, meta};
use keelson_nftables::{
    Batch, Chain, Connection, Family, Hook, IpVersion, Rule, Table, Verdict, priority,
};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};

use super::table::NAME;

/// The packet types for a packet to this machine, and to another machine.
const TO_US: u8 = 0;
const TO_OTHERS: u8 = 3;

/// The node's own address among its pods.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Gateway {
    pods: IpNet,
    hardware: [u8; 6],
}

pub struct SameBridge {
    /// The addresses of all pods of the cluster.
    pods: Vec<IpNet>,
    /// For which the table was written; `None` where that is not known.
    written: Option<Vec<Gateway>>,
}

impl SameBridge {
    pub fn new(pods: Vec<IpNet>) -> SameBridge {
        SameBridge {
            pods,
            written: None,
        }
    }

    /// Writes the table anew the next time.
    pub fn forget(&mut self) {
        self.written = None;
    }

    /// To be called before endpoints are written: a bridge is there before its first pod, and that
    /// before its endpoint.
    pub fn ensure(&mut self, connection: &mut Connection) {
        let gateways = self.gateways_past_which_pods_speak();
        if self.written.as_ref() == Some(&gateways) {
            return;
        }
        let table = Table::new(Family::Bridge, NAME);
        let mut batch = Batch::default();
        batch.clear_table(&table);
        if !gateways.is_empty() {
            batch.add_table(&table);
            let chain = Chain::filter(
                "prerouting",
                Hook::Prerouting,
                priority::BRIDGE_DESTINATION_NAT,
            );
            batch.add_chain(&table, &chain);
        }
        if gateways.iter().any(|gateway| gateway.pods.addr().is_ipv6()) {
            // Pods ignore it once it has been routed.
            let discovery = Rule::new()
                .is(meta::PROTOCOL, IpVersion::V6.ether_type())
                .neighbor_discovery();
            batch.add_rule(&table, "prerouting", &discovery.verdict(Verdict::Accept));
        }
        for gateway in &gateways {
            batch.add_rule(&table, "prerouting", &lift(gateway));
        }
        // A kernel without tables for bridges has nothing to clear either.
        if let Err(error) = connection.commit(&batch).or_else(|error| {
            if gateways.is_empty() {
                Ok(())
            } else {
                Err(error)
            }
        }) {
            tracing::warn!(%error, "pods cannot reach Services whose endpoint is on their own bridge: load br_netfilter");
        }
        self.written = Some(gateways);
    }

    fn gateways_past_which_pods_speak(&self) -> Vec<Gateway> {
        let is_hidden = |pods: &&IpNet| !IpVersion::of(pods.addr()).sees_bridged_packets();
        let hidden: Vec<&IpNet> = self.pods.iter().filter(is_hidden).collect();
        if hidden.is_empty() {
            return Vec::new();
        }
        let links: Vec<InterfaceAddress> = getifaddrs().map(Iterator::collect).unwrap_or_default();
        let hardware = |link: &InterfaceAddress| {
            let address = link.address.as_ref()?.as_link_addr()?.addr()?;
            Some((link.interface_name.clone(), address))
        };
        let hardware: HashMap<String, [u8; 6]> = links.iter().filter_map(hardware).collect();
        let gateway = |link: &InterfaceAddress| {
            let pods = network(link)?;
            hidden
                .iter()
                .find(|all| all.contains(&pods) && pods.prefix_len() < pods.max_prefix_len())?;
            Some(Gateway {
                pods,
                hardware: *hardware.get(&link.interface_name)?,
            })
        };
        links.iter().filter_map(gateway).collect()
    }
}

fn network(link: &InterfaceAddress) -> Option<IpNet> {
    let (address, mask) = (link.address.as_ref()?, link.netmask.as_ref()?);
    let (address, mask): (IpAddr, IpAddr) =
        match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(address), _) => (address.ip().into(), mask.as_sockaddr_in()?.ip().into()),
            (_, Some(address)) => (address.ip().into(), mask.as_sockaddr_in6()?.ip().into()),
            _ => return None,
        };
    IpNet::with_netmask(address, mask)
        .ok()
        .map(|network| network.trunc())
}

fn lift(gateway: &Gateway) -> Rule {
    let version = IpVersion::of(gateway.pods.addr());
    Rule::new()
        .is(meta::PKTTYPE, TO_OTHERS)
        .is(meta::PROTOCOL, version.ether_type())
        .within(version.source(), gateway.pods)
        .within(version.destination(), gateway.pods)
        .set(ether::DADDR, gateway.hardware)
        .set(meta::PKTTYPE, TO_US)
}
