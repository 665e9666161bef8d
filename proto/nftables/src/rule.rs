//! Rules, and what they ask of a packet. What then happens to it is in `actions`.

use std::time::Duration;

use ipnet::IpNet;

use crate::fields::{Field, icmp, ip6, meta};
use crate::wire::{Attributes, comment_data};
use crate::{Data, Family, Set};

/// The first of sixteen registers of four bytes. Each part of a rule begins there anew.
pub const REGISTER: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Equal = 0,
    NotEqual = 1,
    Less = 2,
    LessOrEqual = 3,
    Greater = 4,
    GreaterOrEqual = 5,
}

/// How a sender learns that it was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reject {
    /// ICMP: port unreachable.
    PortUnreachable,
    /// ICMP: administratively prohibited.
    Prohibited,
    /// Rejects with a reset. Valid only for TCP.
    TcpReset,
}

/// A rule matches while no more than `packets` come `per` second, minute, …; `burst` more may come
/// at once.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    pub packets: u64,
    pub per: Duration,
    pub burst: u32,
}

/// A rule is read from left to right and ends where something does not hold.
#[derive(Clone, Debug, Default)]
pub struct Rule {
    expressions: Vec<Expression>,
    comment: String,
}

#[derive(Clone, Debug)]
enum Expression {
    Encoded(&'static str, Attributes),
    /// Depends on the table's family.
    Reject(Reject),
}

impl Rule {
    pub fn new() -> Rule {
        Rule::default()
    }

    /// Shown by `nft`; at most 127 bytes.
    pub fn comment(mut self, comment: &str) -> Rule {
        self.comment = comment.to_owned();
        self
    }

    pub(crate) fn push(mut self, name: &'static str, attributes: Attributes) -> Rule {
        self.expressions.push(Expression::Encoded(name, attributes));
        self
    }

    pub(crate) fn load(mut self, fields: &[Field]) -> Rule {
        let mut register = REGISTER;
        for field in fields {
            let loads = field.load(register);
            self.expressions.extend(
                loads
                    .into_iter()
                    .map(|(name, load)| Expression::Encoded(name, load)),
            );
            register += field.length().div_ceil(4) as u32;
        }
        self
    }

    pub(crate) fn immediate(self, register: u32, data: &Data, length: usize) -> Rule {
        let value =
            Attributes::default().bytes(1, &data.as_bytes()[..length.min(data.as_bytes().len())]);
        self.push(
            "immediate",
            Attributes::default().number(1, register).nested(2, value),
        )
    }

    pub fn is(self, field: Field, value: impl Into<Data>) -> Rule {
        self.compare(field, Comparison::Equal, value)
    }

    pub fn is_not(self, field: Field, value: impl Into<Data>) -> Rule {
        self.compare(field, Comparison::NotEqual, value)
    }

    pub fn compare(self, field: Field, comparison: Comparison, value: impl Into<Data>) -> Rule {
        let value = value.into();
        self.load(&[field])
            .compare_loaded(comparison, value.as_bytes(), field.length())
    }

    fn compare_loaded(self, comparison: Comparison, value: &[u8], length: usize) -> Rule {
        let value = Attributes::default().bytes(1, value.get(..length).unwrap_or(value));
        self.push(
            "cmp",
            Attributes::default()
                .number(1, REGISTER)
                .number(2, comparison as u32)
                .nested(3, value),
        )
    }

    pub(crate) fn mask(self, mask: &[u8], flip: &[u8]) -> Rule {
        let list = Attributes::default()
            .number(1, REGISTER)
            .number(2, REGISTER)
            .number(3, mask.len() as u32);
        let (mask, flip) = (
            Attributes::default().bytes(1, mask),
            Attributes::default().bytes(1, flip),
        );
        self.push("bitwise", list.nested(4, mask).nested(5, flip))
    }

    /// Any of these bits is set, e.g. `ct::STATE` in `ct::NEW | ct::RELATED`.
    pub fn has(self, field: Field, bits: u32) -> Rule {
        self.compare_bits_to_zero(field, bits, Comparison::NotEqual)
    }

    /// None of these bits is set.
    pub fn lacks(self, field: Field, bits: u32) -> Rule {
        self.compare_bits_to_zero(field, bits, Comparison::Equal)
    }

    /// `nft` would print a mask that is longer than its field as a number that it cannot load.
    fn compare_bits_to_zero(self, field: Field, bits: u32, comparison: Comparison) -> Rule {
        let length = field.length().min(4);
        let zero = &[0; 4][..length];
        self.load(&[field])
            .mask(&bits.to_ne_bytes()[..length], zero)
            .compare_loaded(comparison, zero, length)
    }

    pub fn within(self, field: Field, network: IpNet) -> Rule {
        self.network(field, network, Comparison::Equal)
    }

    pub fn outside(self, field: Field, network: IpNet) -> Rule {
        self.network(field, network, Comparison::NotEqual)
    }

    fn network(self, field: Field, network: IpNet, comparison: Comparison) -> Rule {
        let (address, mask) = (Data::from(network.network()), Data::from(network.netmask()));
        let flip = vec![0; mask.as_bytes().len()];
        self.load(&[field])
            .mask(mask.as_bytes(), &flip)
            .compare_loaded(comparison, address.as_bytes(), field.length())
    }

    /// From one value to another, both included: of values that stand in a packet, such as ports.
    pub fn between(self, field: Field, first: impl Into<Data>, last: impl Into<Data>) -> Rule {
        let length = field.length();
        self.load(&[field])
            .compare_loaded(Comparison::GreaterOrEqual, first.into().as_bytes(), length)
            .compare_loaded(Comparison::LessOrEqual, last.into().as_bytes(), length)
    }

    /// Matches an IPv6 neighbor solicitation or advertisement that no router has forwarded (RFC
    /// 4861); use it on IPv6 packets only. These messages are IPv6's ARP, but pass the same chains
    /// as all other packets.
    pub fn neighbor_discovery(self) -> Rule {
        const SOLICITATION: u8 = 135;
        const ADVERTISEMENT: u8 = 136;
        let icmpv6 = self.is(meta::L4PROTO, libc::IPPROTO_ICMPV6 as u8);
        icmpv6
            .between(icmp::TYPE, SOLICITATION, ADVERTISEMENT)
            .is(ip6::HOPLIMIT, u8::MAX)
    }

    /// Matches outgoing packets whose socket was created in a cgroup v2 other than the root, where
    /// the kernel's own threads are. Requires Linux 5.13.
    pub fn socket_below_root_cgroup(self) -> Rule {
        const NFT_SOCKET_CGROUPV2: u32 = 3;
        // The expression ends the rule if the cgroup has no ancestor at level 1.
        let ancestor = Attributes::default()
            .number(1, NFT_SOCKET_CGROUPV2)
            .number(2, REGISTER)
            .number(3, 1);
        self.push("socket", ancestor)
            .compare_loaded(Comparison::NotEqual, &[0; 8], 8)
    }

    /// The name of an interface begins so (`veth*`).
    pub fn begins(self, interface: Field, prefix: &str) -> Rule {
        self.load(&[interface])
            .compare_loaded(Comparison::Equal, prefix.as_bytes(), prefix.len())
    }

    /// The name of an interface does not begin so.
    pub fn lacks_prefix(self, interface: Field, prefix: &str) -> Rule {
        self.load(&[interface]).compare_loaded(
            Comparison::NotEqual,
            prefix.as_bytes(),
            prefix.len(),
        )
    }

    pub fn among(self, fields: &[Field], set: &Set) -> Rule {
        self.load(fields).push(
            "lookup",
            Attributes::default().text(1, &set.name).number(2, REGISTER),
        )
    }

    pub fn not_among(self, fields: &[Field], set: &Set) -> Rule {
        const INVERTED: u32 = 1;
        let lookup = Attributes::default()
            .text(1, &set.name)
            .number(2, REGISTER)
            .number(5, INVERTED);
        self.load(fields).push("lookup", lookup)
    }

    pub fn limit(self, limit: Limit) -> Rule {
        let list = Attributes::default()
            .long(1, limit.packets)
            .long(2, limit.per.as_secs().max(1));
        self.push(
            "limit",
            list.number(3, limit.burst).number(4, 0).number(5, 0),
        )
    }

    /// Tells the sender that the packet was not taken.
    pub fn reject(mut self, reject: Reject) -> Rule {
        self.expressions.push(Expression::Reject(reject));
        self
    }

    pub(crate) fn attributes(&self, location: Attributes, family: Family) -> Attributes {
        let list = self
            .expressions
            .iter()
            .fold(Attributes::default(), |list, expression| {
                let (name, data) = match expression {
                    Expression::Encoded(name, data) => (*name, data.clone()),
                    Expression::Reject(reject) => ("reject", reject.attributes(family)),
                };
                list.nested(1, Attributes::default().text(1, name).nested(2, data))
            });
        let rule = location.nested(4, list);
        if self.comment.is_empty() {
            rule
        } else {
            rule.bytes(7, &comment_data(0, &self.comment))
        }
    }
}

impl Reject {
    fn attributes(self, family: Family) -> Attributes {
        // The type, and the ICMP code of: IPv4, IPv6, either.
        let codes: [u8; 3] = match self {
            Reject::TcpReset => return Attributes::default().number(1, 1).bytes(2, &[0]),
            Reject::PortUnreachable => [3, 4, 1],
            Reject::Prohibited => [13, 1, 3],
        };
        let (kind, code) = match family {
            Family::Ipv4 => (0, codes[0]),
            Family::Ipv6 => (0, codes[1]),
            _ => (2, codes[2]),
        };
        Attributes::default().number(1, kind).bytes(2, &[code])
    }
}
