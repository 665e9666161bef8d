//! Reads what one listed rule of `nft` or `iptables` does with a pod's new connection to its own
//! node. It does no I/O.
//!
//! Only the common conditions are known. Any other makes the rule uncertain: it may apply or not.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;

/// The first packet of a connection, to any port.
pub struct Packet<'a> {
    pub source: IpNet,
    pub destination: IpAddr,
    /// This is `None` with another CNI plugin.
    pub interface: Option<&'a str>,
    /// This is `tcp` or `udp`.
    pub protocol: &'a str,
}

#[derive(Clone, Copy)]
pub enum Action<'a> {
    Accept,
    /// This stands for `drop` too.
    Reject,
    Return,
    Jump(&'a str),
    Goto(&'a str),
}

/// What is left of a rule's conditions when all but the port are known.
#[derive(Default)]
pub struct Conditions {
    pub is_uncertain: bool,
    /// Each entry has the ranges of one condition, and whether that is negated.
    ports: Vec<(Vec<RangeInclusive<u16>>, bool)>,
}

#[derive(Clone, Copy, PartialEq)]
enum Field {
    Source,
    Destination,
    DestinationType,
    Interface,
    IpVersion,
    Protocol,
    Port,
    State,
}

impl Conditions {
    pub fn hold_for(&self, port: u16) -> bool {
        self.ports.iter().all(|(ranges, is_negated)| {
            ranges.iter().any(|range| range.contains(&port)) != *is_negated
        })
    }

    /// Returns the ports at which the result of `hold_for` may change.
    pub fn boundaries(&self) -> impl Iterator<Item = u16> {
        let ranges = self.ports.iter().flat_map(|(ranges, _)| ranges);
        ranges.flat_map(|range| [*range.start(), range.end().saturating_add(1)])
    }

    /// Adds the condition that a field has one of the values. Returns `None` if the packet cannot
    /// meet it.
    fn add(
        &mut self,
        packet: &Packet,
        field: Field,
        words: &[&str],
        is_negated: bool,
    ) -> Option<()> {
        let values = words
            .iter()
            .flat_map(|word| word.split(','))
            .filter(|value| !value.is_empty());
        if field == Field::Port {
            match values.map(port_range).collect() {
                Some(ranges) => self.ports.push((ranges, is_negated)),
                None => self.is_uncertain = true,
            }
            return Some(());
        }
        let outcomes = Vec::from_iter(values.map(|value| packet.has(field, value)));
        let has_one = outcomes.contains(&Some(true));
        if !has_one && outcomes.contains(&None) {
            self.is_uncertain = true;
            return Some(());
        }
        (has_one != is_negated).then_some(())
    }
}

impl Packet<'_> {
    /// Returns `None` if that is not known, or true of only some pods.
    fn has(&self, field: Field, value: &str) -> Option<bool> {
        // These are a named set, and the first parts of a concatenation and of a mask.
        if value.starts_with(['@', '.', '&']) {
            return None;
        }
        let network = || {
            value
                .parse::<IpNet>()
                .ok()
                .or_else(|| value.parse::<IpAddr>().ok().map(IpNet::from))
        };
        match field {
            Field::Source if self.source.contains(&network()?) && self.source != network()? => None,
            Field::Source => Some(network()?.contains(&self.source)),
            Field::Destination => Some(network()?.contains(&self.destination)),
            Field::DestinationType => Some(value.eq_ignore_ascii_case("local")),
            Field::Interface if value == "lo" => Some(false),
            Field::Interface => match value.strip_suffix(['*', '+']) {
                Some(prefix) => Some(self.interface?.starts_with(prefix)),
                None => Some(self.interface? == value),
            },
            Field::IpVersion => Some(["ip", "ipv4"].contains(&value) == self.destination.is_ipv4()),
            Field::Protocol => Some(
                value == self.protocol || value == if self.protocol == "tcp" { "6" } else { "17" },
            ),
            Field::State => Some(value.eq_ignore_ascii_case("new")),
            Field::Port => None,
        }
    }
}

fn port_range(value: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = value.split_once(['-', ':']).unwrap_or((value, value));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

/// Reads a rule of `nft list`. Returns `None` if it decides nothing about the packet.
pub fn of_nft<'a>(mut words: &[&'a str], packet: &Packet) -> Option<(Conditions, Action<'a>)> {
    let mut conditions = Conditions::default();
    let action = loop {
        // A header's field implies that the packet has this header.
        match *words.first()? {
            "ip" | "ip6" => conditions.add(packet, Field::IpVersion, &words[..1], false)?,
            "tcp" | "udp" | "icmp" | "icmpv6" | "igmp" | "sctp" => {
                conditions.add(packet, Field::Protocol, &words[..1], false)?
            }
            _ => {}
        }
        let (field, rest) = match words {
            ["accept" | "queue", ..] => break Action::Accept,
            ["drop" | "reject", ..] | ["xt", "target", "REJECT", ..] => break Action::Reject,
            ["return", ..] => break Action::Return,
            ["jump", name, ..] => break Action::Jump(name),
            ["goto", name, ..] => break Action::Goto(name),
            ["ct", "state", "vmap", entries @ ..] if !entries.contains(&"new") => return None,
            // Any other verdict map may accept.
            ["vmap", ..] | [_, "vmap", ..] | [_, _, "vmap", ..] => {
                conditions.is_uncertain = true;
                break Action::Accept;
            }
            ["ip" | "ip6", "saddr", rest @ ..] => (Field::Source, rest),
            ["ip" | "ip6", "daddr", rest @ ..] => (Field::Destination, rest),
            ["fib", "daddr", "type", rest @ ..] => (Field::DestinationType, rest),
            ["iif" | "iifname", rest @ ..] => (Field::Interface, rest),
            ["meta", "nfproto" | "protocol", rest @ ..] => (Field::IpVersion, rest),
            ["meta", "l4proto", rest @ ..]
            | ["ip", "protocol", rest @ ..]
            | ["ip6", "nexthdr", rest @ ..] => (Field::Protocol, rest),
            ["tcp" | "udp" | "th", "dport", rest @ ..] => (Field::Port, rest),
            ["ct", "state", rest @ ..] => (Field::State, rest),
            ["comment" | "prefix" | "level", _, rest @ ..] | ["counter" | "log", rest @ ..] => {
                words = rest;
                continue;
            }
            _ => {
                conditions.is_uncertain = true;
                words = &words[1..];
                continue;
            }
        };
        let (is_negated, rest) = rest
            .strip_prefix(&["!="])
            .map_or((false, rest), |rest| (true, rest));
        let values;
        (values, words) = match rest {
            ["{", set @ ..] => {
                let end = set.iter().position(|word| *word == "}")?;
                (&set[..end], &set[end + 1..])
            }
            _ => rest.split_at_checked(1)?,
        };
        conditions.add(packet, field, values, is_negated)?;
    };
    Some((conditions, action))
}

/// Reads a rule of `iptables --list-rules`, without its chain. Returns `None` if it decides nothing
/// about the packet.
pub fn of_iptables<'a>(mut words: &[&'a str], packet: &Packet) -> Option<(Conditions, Action<'a>)> {
    let mut conditions = Conditions::default();
    let action = loop {
        let is_negated = *words.first()? == "!";
        words = &words[usize::from(is_negated)..];
        let field = match words {
            ["-j", "ACCEPT" | "NFQUEUE", ..] => break Action::Accept,
            ["-j", "DROP" | "REJECT", ..] => break Action::Reject,
            ["-j", "RETURN", ..] => break Action::Return,
            ["-j", name, ..] => break Action::Jump(name),
            ["-g", name, ..] => break Action::Goto(name),
            ["-s", ..] => Field::Source,
            ["-d", ..] => Field::Destination,
            ["--dst-type", ..] => Field::DestinationType,
            ["-i", ..] => Field::Interface,
            ["-p", ..] => Field::Protocol,
            ["--dport" | "--dports", ..] => Field::Port,
            ["--ctstate" | "--state", ..] => Field::State,
            [
                "-m",
                "addrtype" | "comment" | "conntrack" | "multiport" | "state" | "tcp" | "udp",
                rest @ ..,
            ]
            | ["--comment", _, rest @ ..] => {
                words = rest;
                continue;
            }
            _ => {
                conditions.is_uncertain = true;
                words = words.get(1..)?;
                continue;
            }
        };
        conditions.add(packet, field, words.get(1..2)?, is_negated)?;
        words = &words[2..];
    };
    Some((conditions, action))
}
