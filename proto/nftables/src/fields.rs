//! What rules look at, by the names that `nft` has for them.

use crate::wire::Attributes;

/// Something of a packet or its connection that can be compared, looked up, or given to a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Payload {
        base: Base,
        offset: u32,
        length: u32,
    },
    Meta {
        key: u32,
        length: u32,
    },
    /// A conntrack property of the connection. Some properties exist only for a direction.
    Connection {
        key: u32,
        length: u32,
        direction: Option<Direction>,
    },
    /// What the routing table says of an address.
    Route {
        flags: u32,
    },
    /// A number below `modulus`, anew for each packet.
    Random {
        modulus: u32,
    },
    /// A number below `modulus` that depends on `of` alone.
    Hash {
        of: &'static [Field],
        modulus: u32,
        seed: u32,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    Link = 0,
    Network = 1,
    Transport = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Original = 0,
    Reply = 1,
}

const fn payload(base: Base, offset: u32, length: u32) -> Field {
    Field::Payload {
        base,
        offset,
        length,
    }
}

pub mod ether {
    use super::{Base, Field, payload};
    pub const DADDR: Field = payload(Base::Link, 0, 6);
    pub const SADDR: Field = payload(Base::Link, 6, 6);
}

/// Fields of the IPv4 header. In tables that see more than IPv4, match [`meta::NFPROTO`] first (for
/// frames, [`meta::PROTOCOL`]).
pub mod ip {
    use super::{Base, Field, payload};
    pub const SADDR: Field = payload(Base::Network, 12, 4);
    pub const DADDR: Field = payload(Base::Network, 16, 4);
}

/// See [`ip`].
pub mod ip6 {
    use super::{Base, Field, payload};
    /// What follows the fixed header, which may be an extension header.
    /// [`meta::L4PROTO`](super::meta::L4PROTO) looks past those.
    pub const NEXTHDR: Field = payload(Base::Network, 6, 1);
    pub const HOPLIMIT: Field = payload(Base::Network, 7, 1);
    pub const SADDR: Field = payload(Base::Network, 8, 16);
    pub const DADDR: Field = payload(Base::Network, 24, 16);
}

/// Fields of the ICMP and ICMPv6 headers. Match [`meta::L4PROTO`] first.
pub mod icmp {
    use super::{Base, Field, payload};
    pub const TYPE: Field = payload(Base::Transport, 0, 1);
}

/// TCP, UDP and SCTP have their ports in the same place.
pub mod th {
    use super::{Base, Field, payload};
    pub const SPORT: Field = payload(Base::Transport, 0, 2);
    pub const DPORT: Field = payload(Base::Transport, 2, 2);
}

pub mod meta {
    use super::Field;
    /// The Ethernet type (`u16`).
    pub const PROTOCOL: Field = Field::Meta { key: 1, length: 2 };
    pub const MARK: Field = Field::Meta { key: 3, length: 4 };
    pub const IIFNAME: Field = Field::Meta { key: 6, length: 16 };
    pub const OIFNAME: Field = Field::Meta { key: 7, length: 16 };
    /// `libc::NFPROTO_IPV4 as u8` or `…IPV6`, in tables that see both.
    pub const NFPROTO: Field = Field::Meta { key: 15, length: 1 };
    pub const L4PROTO: Field = Field::Meta { key: 16, length: 1 };
    pub const PKTTYPE: Field = Field::Meta { key: 19, length: 1 };
}

pub mod ct {
    use super::{Direction, Field};
    pub const STATE: Field = Field::Connection {
        key: 0,
        length: 4,
        direction: None,
    };
    pub const STATUS: Field = Field::Connection {
        key: 2,
        length: 4,
        direction: None,
    };
    pub const MARK: Field = Field::Connection {
        key: 3,
        length: 4,
        direction: None,
    };
    pub const ORIGINAL_IP_SADDR: Field = original(19, 4);
    pub const ORIGINAL_IP_DADDR: Field = original(20, 4);
    pub const ORIGINAL_IP6_SADDR: Field = original(21, 16);
    pub const ORIGINAL_IP6_DADDR: Field = original(22, 16);
    pub const ORIGINAL_PROTO_DST: Field = original(12, 2);

    /// Bits of [`STATE`].
    pub const INVALID: u32 = 1;
    pub const ESTABLISHED: u32 = 2;
    pub const RELATED: u32 = 4;
    pub const NEW: u32 = 8;
    pub const UNTRACKED: u32 = 64;

    /// Bits of [`STATUS`].
    pub const SNAT: u32 = 16;
    pub const DNAT: u32 = 32;

    const fn original(key: u32, length: u32) -> Field {
        Field::Connection {
            key,
            length,
            direction: Some(Direction::Original),
        }
    }
}

/// The kind of an address, by the routing table.
pub mod fib {
    use super::Field;
    pub const SADDR_TYPE: Field = Field::Route { flags: 1 };
    pub const DADDR_TYPE: Field = Field::Route { flags: 2 };
    /// An address of this machine, as `Data::number`.
    pub const LOCAL: u32 = 2;
}

/// A number below `modulus`, anew for each packet.
pub const fn random(modulus: u32) -> Field {
    Field::Random { modulus }
}

impl Field {
    pub fn length(&self) -> usize {
        match self {
            Field::Payload { length, .. }
            | Field::Meta { length, .. }
            | Field::Connection { length, .. } => *length as usize,
            Field::Route { .. } | Field::Random { .. } | Field::Hash { .. } => 4,
        }
    }

    /// The expressions that bring the value into `register` and after it. A hash needs the
    /// registers behind as a scratch.
    pub(crate) fn load(&self, register: u32) -> Vec<(&'static str, Attributes)> {
        let list = Attributes::default();
        let one = |name, attributes| vec![(name, attributes)];
        match *self {
            Field::Payload {
                base,
                offset,
                length,
            } => one(
                "payload",
                list.number(1, register)
                    .number(2, base as u32)
                    .number(3, offset)
                    .number(4, length),
            ),
            Field::Meta { key, .. } => one("meta", list.number(1, register).number(2, key)),
            Field::Connection { key, direction, .. } => {
                let list = list.number(1, register).number(2, key);
                one(
                    "ct",
                    direction.map_or(list.clone(), |direction| list.bytes(3, &[direction as u8])),
                )
            }
            Field::Route { flags } => one(
                "fib",
                list.number(1, register).number(2, 3).number(3, flags),
            ),
            Field::Random { modulus } => one(
                "numgen",
                list.number(1, register).number(2, modulus).number(3, 1),
            ),
            Field::Hash { of, modulus, seed } => {
                let scratch = register + 1;
                let mut expressions = Vec::new();
                let mut next = scratch;
                for field in of {
                    expressions.extend(field.load(next));
                    next += field.length().div_ceil(4) as u32;
                }
                let list = list
                    .number(1, scratch)
                    .number(2, register)
                    .number(3, (next - scratch) * 4);
                expressions.push(("hash", list.number(4, modulus).number(5, seed).number(7, 0)));
                expressions
            }
        }
    }
}
