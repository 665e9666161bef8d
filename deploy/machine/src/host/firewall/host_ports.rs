//! Finds the ports of the machine itself that its firewall closes to its pods, such as that of an
//! exporter with `hostNetwork`.
//!
//! Keelson does not open them: which services of a machine a pod may reach is its owner's decision.
//! It only names the command. A port counts as closed if no rule can accept it, so a rule that
//! Keelson does not understand causes no false alarm.
//!
//! firewalld is left out, because the zone that Keelson asks for has all ports open.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use keelson_formats::family::Family;
use serde::Serialize;

use super::chains::{self, Chain, Hook};
use super::commands::run;
use super::matching::{self, Action, Conditions, Packet};
use super::openings;
use crate::cluster::{Cluster, Network, OfFamily, Part};
use crate::host::path::find;

/// This bounds the size of the annotation.
const MAX_RANGES: usize = 200;

#[derive(Debug, PartialEq, Serialize)]
pub struct ClosedPorts {
    /// The firewall, as its owner knows it.
    pub firewall: String,
    /// This is `TCP` or `UDP`.
    protocol: String,
    /// Each range has its first and its last port.
    ranges: Vec<(u16, u16)>,
    /// The command that opens one of the ports, with `PORT` in place of its number.
    command: String,
}

impl ClosedPorts {
    /// Returns the command that opens a port, if it is one of these.
    pub fn command_for(&self, protocol: &str, port: u16) -> Option<String> {
        let is_closed = self.protocol == protocol
            && self
                .ranges
                .iter()
                .any(|(first, last)| (*first..=*last).contains(&port));
        is_closed.then(|| self.command.replace(" PORT ", &format!(" {port} ")))
    }
}

/// The chains of one table, and how they were listed.
struct Listing {
    chains: Vec<Chain>,
    tool: Tool,
}

enum Tool {
    /// This has the table's family and name.
    Nft(String),
    /// This has the name of the binary.
    Iptables(String),
}

/// Lists the machine's firewalls, and returns what they close to the pods' primary range. It
/// blocks.
pub fn closed(cluster: &Cluster, address: IpAddr) -> Vec<ClosedPorts> {
    let source = cluster.ranges.pods.of(address.family());
    // Nodes in namespaces have no part in the machine's firewall.
    let Some(source) = source.filter(|_| cluster.network == Network::Host) else {
        return Vec::new();
    };
    let interface = cluster
        .networking
        .has(Part::Cni)
        .then(|| cluster.pod_bridge());
    let packets = ["tcp", "udp"].map(|protocol| Packet {
        source,
        destination: address,
        interface,
        protocol,
    });
    let listings = listings(address.family());
    listings
        .iter()
        .flat_map(|listing| packets.iter().flat_map(|packet| listing.closed(packet)))
        .collect()
}

fn listings(family: Family) -> Vec<Listing> {
    let ip = if family == Family::V4 { "ip" } else { "ip6" };
    let of_iptables = |(binary, text): (String, String)| Listing {
        chains: chains::of_iptables(&text),
        tool: Tool::Iptables(binary),
    };
    let mut all = Vec::from_iter(openings::legacy(family).ok().flatten().map(of_iptables));
    for (table, own_family) in openings::foreign_tables() {
        if table.name == "firewalld" || ![ip, "inet"].contains(&own_family) {
            continue;
        }
        let Some(text) = openings::list(&table, own_family) else {
            continue;
        };
        // nft cannot show the conditions of all rules that iptables has written.
        let binary = format!("{ip}tables-nft");
        let is_of_iptables = own_family == ip
            && table.name == "filter"
            && text.contains("chain INPUT {")
            && find(&binary).is_some();
        let listed = is_of_iptables
            .then(|| run(&[&binary, "--list-rules"]).ok())
            .flatten();
        all.push(match listed.filter(|listed| listed.contains("-P INPUT")) {
            Some(listed) => of_iptables((binary, listed)),
            None => Listing {
                chains: chains::of_nft(&text),
                tool: Tool::Nft(format!("{own_family} {}", table.name)),
            },
        });
    }
    all
}

impl Listing {
    fn closed(&self, packet: &Packet) -> Vec<ClosedPorts> {
        let read = if matches!(self.tool, Tool::Nft(_)) {
            matching::of_nft
        } else {
            matching::of_iptables
        };
        let of_chain =
            |chain| Vec::from_iter(Chain::rules(chain).filter_map(|words| read(&words, packet)));
        let rules = Rules(
            self.chains
                .iter()
                .map(|chain| (&*chain.name, of_chain(chain)))
                .collect(),
        );
        let boundaries = rules
            .0
            .values()
            .flatten()
            .flat_map(|(conditions, _)| conditions.boundaries());
        let firsts = Vec::from_iter(BTreeSet::from_iter(
            boundaries.chain([1]).filter(|port| *port > 0),
        ));
        let mut closed = BTreeMap::<_, Vec<(u16, u16)>>::new();
        for chain in self
            .chains
            .iter()
            .filter(|chain| chain.hook == Some(Hook::Input))
        {
            for (index, &first) in firsts.iter().enumerate() {
                let last = firsts.get(index + 1).map_or(u16::MAX, |next| next - 1);
                let rejecter = match rules.evaluate(&chain.name, first, chains::MAX_CHAIN_DEPTH) {
                    Outcome::RejectedIn(name) => name,
                    Outcome::Undecided if chain.policy_drops => &chain.name,
                    _ => continue,
                };
                let ranges = closed
                    .entry(self.remedy(chain, rejecter, packet))
                    .or_default();
                match ranges.last_mut() {
                    Some((_, end)) if *end == first - 1 => *end = last,
                    _ => ranges.push((first, last)),
                }
            }
        }
        let entries = closed.into_iter().map(|((firewall, command), mut ranges)| {
            ranges.truncate(MAX_RANGES);
            ClosedPorts {
                firewall,
                protocol: packet.protocol.to_uppercase(),
                ranges,
                command,
            }
        });
        entries.collect()
    }

    /// Returns the name of the firewall, and the command that opens a port in it. `rejecter` is the
    /// chain whose rule or policy rejects.
    fn remedy(&self, chain: &Chain, rejecter: &str, packet: &Packet) -> (String, String) {
        let (
            name,
            Packet {
                source, protocol, ..
            },
        ) = (&chain.name, packet);
        let is_ufws_list = |name: &str| ["ufw-user-input", "ufw6-user-input"].contains(&name);
        if name == "INPUT" && self.chains.iter().any(|chain| is_ufws_list(&chain.name)) {
            // ufw appends a new rule, which has no effect behind one that denies.
            let verb = if is_ufws_list(rejecter) {
                "prepend allow"
            } else {
                "allow"
            };
            return (
                "ufw".to_owned(),
                format!("ufw {verb} from {source} to any port PORT proto {protocol}"),
            );
        }
        let ip = if matches!(source, IpNet::V4(_)) {
            "ip"
        } else {
            "ip6"
        };
        match &self.tool {
            Tool::Nft(table) => (
                format!("the nftables chain {table} {name}"),
                format!(
                    "nft insert rule {table} {name} {ip} saddr {source} {protocol} dport PORT accept"
                ),
            ),
            Tool::Iptables(binary) => (
                format!("the chain {name} of {binary}"),
                format!("{binary} -I {name} -s {source} -p {protocol} --dport PORT -j ACCEPT"),
            ),
        }
    }
}

/// The rules that may apply to a packet, by the names of their chains.
struct Rules<'a>(BTreeMap<&'a str, Vec<(Conditions, Action<'a>)>>);

enum Outcome<'a> {
    MayPass,
    RejectedIn(&'a str),
    Undecided,
}

impl<'a> Rules<'a> {
    /// Follows a packet through a chain. Where a rule is uncertain, it takes the way that is better
    /// for the packet.
    fn evaluate(&self, chain: &'a str, port: u16, depth: u8) -> Outcome<'a> {
        let mut may_have_returned = false;
        let rules = self
            .0
            .get(chain)
            .filter(|_| depth > 0)
            .into_iter()
            .flatten();
        for (conditions, action) in rules.filter(|(conditions, _)| conditions.hold_for(port)) {
            let outcome = match *action {
                Action::Accept => Outcome::MayPass,
                Action::Reject => Outcome::RejectedIn(chain),
                Action::Return => Outcome::Undecided,
                Action::Jump(name) | Action::Goto(name) => self.evaluate(name, port, depth - 1),
            };
            match outcome {
                Outcome::MayPass => return outcome,
                Outcome::RejectedIn(_) if conditions.is_uncertain => {}
                Outcome::RejectedIn(_) if may_have_returned => break,
                Outcome::RejectedIn(_) => return outcome,
                Outcome::Undecided if matches!(action, Action::Jump(_)) => {}
                Outcome::Undecided if conditions.is_uncertain => may_have_returned = true,
                Outcome::Undecided => break,
            }
        }
        Outcome::Undecided
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the commands that open TCP port 9100.
    fn commands(listing: &Listing) -> Vec<String> {
        let source = "10.244.0.0/16".parse().expect("a network");
        let packet = Packet {
            source,
            destination: [192, 0, 2, 1].into(),
            interface: Some("cnio0"),
            protocol: "tcp",
        };
        listing
            .closed(&packet)
            .iter()
            .filter_map(|ports| ports.command_for("TCP", 9100))
            .collect()
    }

    #[test]
    fn a_port_is_closed_in_nftables_unless_a_rule_may_accept_it() {
        for (rules, is_closed) in [
            (
                "iif \"lo\" accept\nct state established,related accept\nmeta l4proto { icmp, ipv6-icmp } accept",
                true,
            ),
            (
                "ct state vmap { established : accept, invalid : drop }\nicmp type echo-request limit rate 5/second accept",
                true,
            ),
            (
                "tcp dport { 22, 9101-9200 } accept\nudp dport 9100 accept\ntcp dport != 9100 accept",
                true,
            ),
            (
                "ip saddr 192.0.2.0/24 accept\nip daddr 10.96.0.10 accept\nip6 saddr != ::1 accept",
                true,
            ),
            ("log prefix \"accept\" counter reject\naccept", true),
            ("goto empty\naccept", true),
            (
                "jump empty\nip saddr 10.244.0.0/16 tcp dport 9100 counter accept",
                false,
            ),
            ("iifname \"cni*\" th dport { 80, 9000-9100 } accept", false),
            ("ip saddr 10.244.1.0/24 accept", false),
            ("ip saddr @banned drop\nip saddr @friends accept", false),
            ("tcp dport vmap { 22 : accept }", false),
            ("jump limited\naccept", false),
        ] {
            let chains = chains::of_nft(&format!(
                "table inet t {{\nchain in {{\ntype filter hook input priority filter; policy drop;\n{rules}\n}}\n\
                 chain empty {{\n}}\nchain limited {{\nlimit rate 9/second return\ndrop\n}}\n}}\n"
            ));
            let command = "nft insert rule inet t in ip saddr 10.244.0.0/16 tcp dport 9100 accept";
            let found = commands(&Listing {
                chains,
                tool: Tool::Nft("inet t".to_owned()),
            });
            assert_eq!(
                found,
                Vec::from_iter(is_closed.then_some(command)),
                "{rules}"
            );
        }
    }

    #[test]
    fn ufw_is_named_until_one_of_its_rules_allows_the_port() {
        const UFW: &str = "-P INPUT DROP\n-N ufw-before-input\n-N ufw-not-local\n-N ufw-user-input\n\
            -A INPUT -j ufw-before-input\n\
            -A INPUT -m limit --limit 3/min -j LOG --log-prefix \"[UFW BLOCK] \"\n\
            -A ufw-before-input -i lo -j ACCEPT\n\
            -A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
            -A ufw-before-input -p icmp -m icmp --icmp-type 8 -j ACCEPT\n\
            -A ufw-before-input -j ufw-not-local\n\
            -A ufw-before-input -j ufw-user-input\n\
            -A ufw-not-local -m addrtype --dst-type LOCAL -j RETURN\n\
            -A ufw-not-local -j DROP\n";
        for (rule, verb) in [
            ("-p tcp -m tcp --dport 22 -j ACCEPT", Some("allow")),
            ("! -s 10.0.0.0/8 -j ACCEPT", Some("allow")),
            ("-p tcp -m tcp --dport 9100 -j DROP", Some("prepend allow")),
            (
                "-s 10.244.0.0/16 -p tcp -m tcp --dport 9100 -j ACCEPT",
                None,
            ),
            (
                "-p tcp -m multiport --dports 80,9000:9200 -m comment --comment app -j ACCEPT",
                None,
            ),
            ("-i cnio0 -j ACCEPT", None),
        ] {
            let chains = chains::of_iptables(&format!("{UFW}-A ufw-user-input {rule}\n"));
            let command = verb
                .map(|verb| format!("ufw {verb} from 10.244.0.0/16 to any port 9100 proto tcp"));
            let found = commands(&Listing {
                chains,
                tool: Tool::Iptables("iptables-nft".to_owned()),
            });
            assert_eq!(found, Vec::from_iter(command), "{rule}");
        }
    }
}
