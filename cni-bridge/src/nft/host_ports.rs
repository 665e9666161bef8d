//! hostPort: connections to a port of the node go to a pod.
//!
//! Two maps in table `keelson-cni` say where to: `host-ports` for ports of one address of the node
//! (hostIP) and `all-host-ports` for those of all. So a connection costs two lookups, however many
//! ports there are. The rules around them are made once. An entry says in its comment whose it is,
//! which is how it is found again. Of two pods that ask for one port the later one has it: agents
//! let no two in, so the other one is gone.
//!
//! The node agent finds stale entries and rules by these names and comments
//! (nodeagent/host/src/network/tables.rs).

use std::collections::HashSet;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use keelson_nftables::fields::{fib, ip, ip6, meta, th};
use keelson_nftables::{
    Batch, Chain, Connection, Data, DataType, Element, Family, Field, Hook, Rule, Set, Table,
    Verdict, conntrack, dump, priority,
};

use super::TABLE;
use crate::protocol::{Error, PortMapping};

const IN: &str = "host-ports-prerouting";
const LOCAL: &str = "host-ports-output";
const TO_PODS: &str = "host-ports-to-pods";
const OUT: &str = "host-ports-postrouting";
const GUARD: &str = "host-ports-loopback";
/// The packet mark of connections whose replies would not come back through the node. Upstream's
/// plugin uses the same bit.
const MARK: u32 = 0x2000;
/// Others change nftables too; the last attempt does not ask whether they did.
const ATTEMPTS: usize = 20;

struct Maps {
    table: Table,
    /// The map for ports on one address of the node, keyed by address, protocol and port.
    one: Set,
    /// The map for ports on all addresses of the node, keyed by protocol and port.
    all: Set,
}

impl Maps {
    fn new(ipv6: bool) -> Maps {
        let (family, address) = match ipv6 {
            true => (Family::Ipv6, DataType::Ipv6Address),
            false => (Family::Ipv4, DataType::Ipv4Address),
        };
        let target = [address, DataType::Port];
        Maps {
            table: Table::new(family, TABLE),
            one: Set::new("host-ports", &[address, DataType::Protocol, DataType::Port])
                .to_data(&target),
            all: Set::new("all-host-ports", &[DataType::Protocol, DataType::Port]).to_data(&target),
        }
    }

    fn is_ipv6(&self) -> bool {
        self.table.family == Family::Ipv6
    }

    /// What each chain has to hold, by the comments that tell one rule from another.
    fn rules(&self, pods: IpNet) -> Vec<(&'static str, String, Rule)> {
        let (source, destination) = if self.is_ipv6() {
            (ip6::SADDR, ip6::DADDR)
        } else {
            (ip::SADDR, ip::DADDR)
        };
        let to_node = || Rule::new().is(fib::DADDR_TYPE, Data::number(fib::LOCAL));
        let port: [Field; 2] = [meta::L4PROTO, th::DPORT];
        // Nothing from ::1 can leave the node. A client of `localhost` that is refused there goes
        // on to 127.0.0.1.
        let from_node = match self.is_ipv6() {
            true => to_node().is_not(destination, IpAddr::from(Ipv6Addr::LOCALHOST)),
            false => to_node(),
        };
        let mut rules = vec![
            (
                IN,
                "to the node".to_owned(),
                to_node().verdict(Verdict::jump(TO_PODS)),
            ),
            (
                LOCAL,
                "to the node".to_owned(),
                from_node.verdict(Verdict::jump(TO_PODS)),
            ),
            (
                TO_PODS,
                "of one address".to_owned(),
                Rule::new().dnat_by(&[destination, port[0], port[1]], &self.one),
            ),
            (
                TO_PODS,
                "of all addresses".to_owned(),
                Rule::new().dnat_by(&port, &self.all),
            ),
            (
                OUT,
                "from pods beside".to_owned(),
                Rule::new().has(meta::MARK, MARK).masquerade(),
            ),
        ];
        if !self.is_ipv6() {
            let loopback: IpNet = "127.0.0.0/8".parse().expect("a network");
            let name = Data::interface("lo");
            let leaves = Rule::new()
                .within(source, loopback)
                .is_not(meta::OIFNAME, name.clone());
            rules.push((OUT, "from the node itself".to_owned(), leaves.masquerade()));
            // The bridge routes to loopback addresses so that replies find their way back; nobody
            // else may come that way.
            let stranger = Rule::new()
                .within(destination, loopback)
                .is_not(meta::IIFNAME, name);
            rules.push((
                GUARD,
                "loopback is the node's own".to_owned(),
                stranger.verdict(Verdict::Drop),
            ));
        }
        // Before the rule that decides.
        let beside = Rule::new()
            .within(source, pods)
            .is(fib::DADDR_TYPE, Data::number(fib::LOCAL));
        rules.push((
            IN,
            format!("from {pods}"),
            beside.set_bits(meta::MARK, MARK),
        ));
        rules
    }

    fn chains(&self) -> Vec<Chain> {
        let mut chains = vec![
            Chain::regular(TO_PODS),
            Chain::nat(IN, Hook::Prerouting, priority::DESTINATION_NAT),
            Chain::nat(LOCAL, Hook::Output, priority::DESTINATION_NAT),
            Chain::nat(OUT, Hook::Postrouting, priority::SOURCE_NAT),
        ];
        if !self.is_ipv6() {
            chains.push(Chain::filter(GUARD, Hook::Prerouting, priority::RAW));
        }
        chains
    }

    /// All that is missing of it.
    fn addition(
        &self,
        pods: IpNet,
        wanted: &[(&Set, Element)],
    ) -> Result<Batch, keelson_nftables::Error> {
        let mut batch = Batch::default();
        batch.add_table(&self.table);
        for set in [&self.one, &self.all] {
            batch.add_set(&self.table, set);
            let present = dump::elements(&self.table, set)?;
            for (_, element) in wanted.iter().filter(|(of, _)| of.name == set.name) {
                let known = present.iter().find(|known| known.key == element.key);
                if known == Some(element) {
                    continue;
                }
                if known.is_some() {
                    batch.delete_elements(&self.table, set, [Element::new(element.key.clone())]);
                }
                batch.add_elements(&self.table, set, [element.clone()]);
            }
        }
        let present = dump::rules(&self.table)?;
        let is_there = |chain: &str, comment: &str| {
            present
                .iter()
                .any(|rule| rule.chain == chain && rule.comment == comment)
        };
        let missing: Vec<_> = self
            .rules(pods)
            .into_iter()
            .filter(|(chain, comment, _)| !is_there(chain, comment))
            .collect();
        if !missing.is_empty() {
            self.chains()
                .iter()
                .for_each(|chain| batch.add_chain(&self.table, chain));
        }
        for (chain, comment, rule) in missing {
            let rule = rule.comment(&comment);
            match comment.starts_with("from ") {
                true => batch.insert_rule(&self.table, chain, &rule),
                false => batch.add_rule(&self.table, chain, &rule),
            }
        }
        Ok(batch)
    }

    /// Whatever `is_gone` says of an entry's owner.
    fn removal(&self, is_gone: &dyn Fn(&str) -> bool) -> Result<Batch, keelson_nftables::Error> {
        let mut batch = Batch::default();
        for set in [&self.one, &self.all] {
            let gone = dump::elements(&self.table, set)?
                .into_iter()
                .filter(|element| is_gone(&element.comment));
            batch.delete_elements(
                &self.table,
                set,
                gone.map(|element| Element::new(element.key)),
            );
        }
        Ok(batch)
    }
}

/// Whose an entry is. Both parts are made of ASCII letters.
fn owner(network: &str, container_id: &str) -> String {
    let mut owner = format!("{container_id} {network}");
    // Keep as much of the network's name as fits in an nftables comment.
    owner.truncate(127);
    owner
}

/// Makes the ports of the node lead to the pod that has `address`. What is so already stays as it
/// is.
pub fn ensure(
    network: &str,
    container_id: &str,
    address: IpNet,
    mappings: &[PortMapping],
) -> Result<(), Error> {
    let maps = Maps::new(address.addr().is_ipv6());
    let mut wanted = Vec::new();
    for mapping in mappings {
        let protocol = protocol(&mapping.protocol)?;
        let host_ip: Option<IpAddr> = match mapping.host_ip.as_str() {
            "" => None,
            text => Some(
                text.parse()
                    .map_err(|_| Error::config(format!("invalid hostIP {text:?}")))?,
            ),
        };
        if host_ip.is_some_and(|ip| ip.is_ipv6() != maps.is_ipv6()) {
            continue;
        }
        let (set, key) = match host_ip.filter(|ip| !ip.is_unspecified()) {
            Some(ip) => (&maps.one, Data::from((ip, protocol, mapping.host_port))),
            None => (&maps.all, Data::from((protocol, mapping.host_port))),
        };
        let element = Element::new(key).to((address.addr(), mapping.container_port));
        wanted.push((set, element.comment(&owner(network, container_id))));
    }
    if wanted.is_empty() {
        return Ok(());
    }
    change(|| maps.addition(address.trunc(), &wanted)).map_err(refused("setting up host ports"))?;
    // UDP has no handshake: who goes on sending would go on reaching the pod before this one, or
    // the node itself.
    let udp = mappings
        .iter()
        .filter(|mapping| mapping.protocol.eq_ignore_ascii_case("udp"));
    let ports: HashSet<u16> = udp.map(|mapping| mapping.host_port).collect();
    if ports.is_empty() {
        return Ok(());
    }
    let own = node_addresses()
        .map_err(|error| Error::netlink(format!("listing the node's addresses: {error}")))?;
    let is_stale = |flow: &conntrack::Flow| {
        let (destination, server) = (flow.destination.ip(), flow.server.ip());
        flow.protocol == libc::IPPROTO_UDP as u8
            && ports.contains(&flow.destination.port())
            && server != address.addr()
            && (own.contains(&destination) || destination.is_loopback())
    };
    conntrack::forget(maps.table.family, conntrack::Which::All, is_stale)
        .map_err(refused("forgetting where earlier datagrams went"))?;
    Ok(())
}

fn node_addresses() -> nix::Result<HashSet<IpAddr>> {
    let addresses = nix::ifaddrs::getifaddrs()?.filter_map(|interface| interface.address);
    let ip = |address: nix::sys::socket::SockaddrStorage| match (
        address.as_sockaddr_in(),
        address.as_sockaddr_in6(),
    ) {
        (Some(four), _) => Some(IpAddr::from(four.ip())),
        (_, six) => six.map(|six| IpAddr::from(six.ip())),
    };
    Ok(addresses.filter_map(ip).collect())
}

/// The pod is gone. One that had no ports is no error.
pub fn forget(network: &str, container_id: &str) -> Result<(), Error> {
    let gone = owner(network, container_id);
    remove(&|owner| owner == gone)
}

/// Only these containers of the network are left.
pub fn retain(network: &str, containers: &HashSet<&str>) -> Result<(), Error> {
    let valid: HashSet<String> = containers.iter().map(|id| owner(network, id)).collect();
    let of_network = |text: &str| {
        text.split_once(' ')
            .is_some_and(|(id, _)| owner(network, id) == text)
    };
    remove(&|text| of_network(text) && !valid.contains(text))
}

fn remove(is_gone: &dyn Fn(&str) -> bool) -> Result<(), Error> {
    for ipv6 in [false, true] {
        change(|| Maps::new(ipv6).removal(is_gone)).map_err(refused("removing host ports"))?;
    }
    Ok(())
}

/// Makes a change that was worked out from what is there, anew if that was another by then.
fn change(
    work_out: impl Fn() -> Result<Batch, keelson_nftables::Error>,
) -> Result<(), keelson_nftables::Error> {
    let mut connection = Connection::open()?;
    for _ in 1..ATTEMPTS {
        let generation = dump::generation()?;
        match connection.commit_at(&work_out()?, generation) {
            Err(keelson_nftables::Error::Overtaken) => {}
            outcome => return outcome,
        }
    }
    connection.commit(&work_out()?)
}

fn refused(what: &str) -> impl Fn(keelson_nftables::Error) -> Error {
    move |error| Error::netlink(format!("{what}: {error}"))
}

fn protocol(name: &str) -> Result<u8, Error> {
    let number = match name.to_ascii_lowercase().as_str() {
        "tcp" | "" => libc::IPPROTO_TCP,
        "udp" => libc::IPPROTO_UDP,
        "sctp" => libc::IPPROTO_SCTP,
        _ => return Err(Error::config(format!("unknown port protocol {name:?}"))),
    };
    Ok(number as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_fits_into_a_comment_and_keeps_its_id() {
        let id = "a".repeat(64);
        assert_eq!(owner("net", &id), format!("{id} net"));
        let long = owner(&"n".repeat(200), &id);
        assert_eq!((long.len(), &long[..65]), (127, format!("{id} ").as_str()));
    }
}
