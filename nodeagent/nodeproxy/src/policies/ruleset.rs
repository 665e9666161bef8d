//! What the kernel is to hold for one IP family: the difference of two of these is what is written.
//!
//! [`Rule`] reads as `nft list` shows it, but for the family, which is how tests and people read
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;

use super::policy::{Direction, Protocol};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Ruleset {
    pub sets: BTreeMap<Arc<str>, Set>,
    pub chains: BTreeMap<String, Vec<Rule>>,
    /// Addresses of this node's pods whose traffic is filtered, each by the chain of [`chain_of`].
    pub isolated: BTreeSet<(Direction, IpAddr)>,
}

impl Ruleset {
    pub fn is_empty(&self) -> bool {
        self.isolated.is_empty()
    }
}

/// The chain that filters what an isolated pod gets or sends.
pub fn chain_of(direction: Direction, address: IpAddr) -> String {
    // `nft` reads no colon in a name.
    format!("{}-{address}", direction.name()).replace(':', "_")
}

#[derive(Clone, Debug, PartialEq)]
pub enum Set {
    Addresses(Members),
    /// Addresses with a protocol and a port of each.
    Endpoints(Members),
    /// Both ends belong to a range; they are in order and apart.
    Ranges(Vec<(IpAddr, IpAddr)>),
}

impl Set {
    /// What comes and goes with pods.
    pub fn members(&self) -> Option<&Members> {
        match self {
            Set::Addresses(members) | Set::Endpoints(members) => Some(members),
            Set::Ranges(_) => None,
        }
    }

    pub fn members_mut(&mut self) -> Option<&mut Members> {
        match self {
            Set::Addresses(members) | Set::Endpoints(members) => Some(members),
            Set::Ranges(_) => None,
        }
    }
}

/// Each with the number of pods that it comes from. A copy shares all that is alike, so that a
/// difference is found without reading the rest.
pub type Members = OrdMap<Member, u32>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Member {
    Address(IpAddr),
    Endpoint(IpAddr, Protocol, u16),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub matches: Vec<Match>,
    pub verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Destination,
}

/// All matches of a rule must hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Match {
    Address(Side, IpAddr),
    /// The address is in a set of addresses or ranges.
    AddressIn(Side, Arc<str>),
    Protocol(Protocol),
    /// The destination's port; both ends belong to the range.
    Ports(Protocol, u16, u16),
    /// Where it goes is in a set of endpoints.
    EndpointIn(Arc<str>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    Drop,
    Jump(String),
}

impl Side {
    fn field(self) -> &'static str {
        match self {
            Side::Source => "saddr",
            Side::Destination => "daddr",
        }
    }
}

fn keyword(protocol: &Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}

impl fmt::Display for Match {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Match::Address(side, address) => write!(formatter, "{} {address}", side.field()),
            Match::AddressIn(side, set) => write!(formatter, "{} @{set}", side.field()),
            Match::Protocol(protocol) => write!(formatter, "meta l4proto {}", keyword(protocol)),
            Match::Ports(protocol, first, last) if first == last => {
                write!(formatter, "{} dport {first}", keyword(protocol))
            }
            Match::Ports(protocol, first, last) => {
                write!(formatter, "{} dport {first}-{last}", keyword(protocol))
            }
            Match::EndpointIn(set) => write!(formatter, "daddr . meta l4proto . th dport @{set}"),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for one in &self.matches {
            write!(formatter, "{one} ")?;
        }
        match &self.verdict {
            Verdict::Accept => formatter.write_str("accept"),
            Verdict::Drop => formatter.write_str("drop"),
            Verdict::Jump(chain) => write!(formatter, "jump {chain}"),
        }
    }
}
