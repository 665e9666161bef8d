//! Closes the ways by which IPv6 would lead past policies, which know pods by their addresses.
//!
//! Every pod has a link-local address and hears multicast, also in a cluster without IPv6, and any
//! process may send from an address that it does not have (`IPV6_FREEBIND`). So at an isolated
//! pod's port of the bridge, IPv6 passes only with the pod's own address, and is then for the
//! policies to decide. The CNI plugin writes that address into the alias of the port.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use keelson_nftables::dump::{Fingerprint, fingerprint};
use keelson_nftables::fields::{Field, icmp, ip6, meta};
use keelson_nftables::{
    Batch, Chain, Data, DataType, Element, Error, Family, Hook, IpVersion, Rule, Set, Table,
    Verdict, priority,
};
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};

use super::policy::Direction;

pub const TABLE: &str = "keelson-pod-ports";
/// Reports of Multicast Listener Discovery, versions 1 and 2. Without them a bridge that snoops
/// sends a pod no solicitations.
const LISTENER_REPORTS: [u8; 2] = [131, 143];

/// The addresses of the pod behind each port, by the port's name.
pub type Ports = BTreeMap<String, Vec<IpAddr>>;
pub type Isolated = BTreeSet<(Direction, IpAddr)>;

#[derive(Default)]
pub struct BridgePorts {
    /// What the kernel holds; `None` while that is not known.
    written: Option<BTreeMap<Direction, Ports>>,
    fingerprint: Option<Fingerprint>,
}

/// Returns the bridge ports in this network namespace. The result is empty if the kernel has no
/// IPv6, since there is nothing to close then.
pub async fn read() -> Result<Ports, rtnetlink::Error> {
    if !std::path::Path::new("/proc/sys/net/ipv6").exists() {
        return Ok(Ports::new());
    }
    let (connection, netlink, _) =
        rtnetlink::new_connection().map_err(|_| rtnetlink::Error::RequestFailed)?;
    tokio::select! {
        links = keelson_netlink::links(&netlink) => Ok(links?.into_iter().filter_map(port).collect()),
        _ = connection => Err(rtnetlink::Error::RequestFailed),
    }
}

fn port(link: LinkMessage) -> Option<(String, Vec<IpAddr>)> {
    let (mut name, mut alias) = (None, None);
    for attribute in link.attributes {
        match attribute {
            LinkAttribute::IfName(text) => name = Some(text),
            LinkAttribute::IfAlias(text) => alias = Some(text),
            _ => {}
        }
    }
    let addresses = alias?
        .strip_prefix("pod ")?
        .split(' ')
        .map(|word| word.parse().ok())
        .collect::<Option<_>>()?;
    Some((name?, addresses))
}

impl BridgePorts {
    /// Returns false if another process has removed the table or loaded a saved one.
    pub fn is_intact(&self) -> Result<bool, Error> {
        Ok(fingerprint(&Table::new(Family::Bridge, TABLE), None)? == self.fingerprint)
    }

    /// Blocks for as long as the kernel takes.
    pub fn write(&mut self, ports: &Ports, isolated: &Isolated) -> Result<(), Error> {
        let of = |direction| {
            let mut ports = ports.clone();
            ports.retain(|_, addresses| {
                addresses
                    .iter()
                    .any(|address| isolated.contains(&(direction, *address)))
            });
            (direction, ports)
        };
        let wanted = BTreeMap::from(Direction::BOTH.map(of));
        let (table, mut batch) = (Table::new(Family::Bridge, TABLE), Batch::default());
        let (found, is_needed) = (
            fingerprint(&table, None)?,
            wanted.values().any(|ports| !ports.is_empty()),
        );
        if found == self.fingerprint
            && found.is_some() == is_needed
            && self.written.as_ref() == Some(&wanted)
        {
            return Ok(());
        }
        if is_needed {
            batch.add_table(&table);
            wanted
                .iter()
                .for_each(|(direction, ports)| close(&mut batch, &table, *direction, ports));
        } else if found.is_some() {
            batch.delete_table(&table);
        }
        self.written = None;
        batch.commit()?;
        self.fingerprint = fingerprint(&table, None)?;
        self.written = Some(wanted);
        Ok(())
    }
}

fn close(batch: &mut Batch, table: &Table, direction: Direction, ports: &Ports) {
    // What the node itself sends to a pod is not forwarded, and passes.
    let (hook, port, address): (Hook, Field, Field) = match direction {
        Direction::Ingress => (Hook::Forward, meta::OIFNAME, ip6::DADDR),
        Direction::Egress => (Hook::Prerouting, meta::IIFNAME, ip6::SADDR),
    };
    let name = direction.name();
    let isolated = Set::new(format!("isolated-{name}"), &[DataType::Interface]);
    let own = Set::new(
        format!("addresses-{name}"),
        &[DataType::Interface, DataType::Ipv6Address],
    );
    for set in [&isolated, &own] {
        batch.add_set(table, set);
        batch.flush_set(table, &set.name);
    }
    batch.add_elements(
        table,
        &isolated,
        ports.keys().map(|port| Element::new(Data::interface(port))),
    );
    let pairs = ports
        .iter()
        .flat_map(|(port, addresses)| addresses.iter().map(move |address| (port, *address)));
    let pairs = pairs.filter(|(_, address)| address.is_ipv6());
    batch.add_elements(
        table,
        &own,
        pairs.map(|(port, address)| Element::new(Data::interface(port).and(address))),
    );

    // Before br_netfilter, which is at 0, and before the table of Services takes frames off the
    // bridge.
    batch.add_chain(
        table,
        &Chain::filter(name, hook, priority::BRIDGE_DESTINATION_NAT - 10),
    );
    batch.flush_chain(table, name);
    let ipv6 = || Rule::new().is(meta::PROTOCOL, IpVersion::V6.ether_type());
    let mut passing = vec![
        Rule::new().is_not(meta::PROTOCOL, IpVersion::V6.ether_type()),
        Rule::new().not_among(&[port], &isolated),
        ipv6().among(&[port, address], &own),
        ipv6().neighbor_discovery(),
    ];
    if direction == Direction::Egress {
        let report = |kind| {
            ipv6()
                .is(meta::L4PROTO, libc::IPPROTO_ICMPV6 as u8)
                .is(icmp::TYPE, kind)
        };
        passing.extend(LISTENER_REPORTS.map(report));
    }
    passing
        .into_iter()
        .for_each(|rule| batch.add_rule(table, name, &rule.verdict(Verdict::Accept)));
    batch.add_rule(table, name, &Rule::new().verdict(Verdict::Drop));
}
