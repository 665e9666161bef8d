//! Tables and chains.

use std::borrow::Cow;

use crate::wire::{self, Attributes, comment_data};

/// What packets a table sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// IPv4 and IPv6.
    Inet,
    Ipv4,
    Ipv6,
    Arp,
    /// What bridges forward.
    Bridge,
}

impl Family {
    pub(crate) fn number(self) -> u8 {
        match self {
            Family::Inet => 1,
            Family::Ipv4 => 2,
            Family::Arp => 3,
            Family::Bridge => 7,
            Family::Ipv6 => 10,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    pub family: Family,
    pub name: Cow<'static, str>,
}

impl Table {
    pub fn new(family: Family, name: impl Into<Cow<'static, str>>) -> Table {
        Table {
            family,
            name: name.into(),
        }
    }
}

/// Where the kernel asks a base chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
}

/// Where among other chains of its hook a chain stands: the smaller number comes first.
pub mod priority {
    pub const RAW: i32 = -300;
    pub const MANGLE: i32 = -150;
    /// Where destinations are translated.
    pub const DESTINATION_NAT: i32 = -100;
    pub const FILTER: i32 = 0;
    /// Where sources are translated.
    pub const SOURCE_NAT: i32 = 100;
    /// The priority for destination NAT in tables of the bridge family, before a frame's
    /// destination is used.
    pub const BRIDGE_DESTINATION_NAT: i32 = -300;
}

/// A chain; a base chain if the kernel asks it at a hook.
#[derive(Clone, Debug)]
pub struct Chain {
    pub name: Cow<'static, str>,
    base: Option<Base>,
    comment: String,
}

#[derive(Clone, Copy, Debug)]
struct Base {
    kind: &'static str,
    hook: Hook,
    priority: i32,
}

impl Chain {
    /// A chain that rules and maps send packets to.
    pub fn regular(name: impl Into<Cow<'static, str>>) -> Chain {
        Chain {
            name: name.into(),
            base: None,
            comment: String::new(),
        }
    }

    /// A base chain that sees every packet. What it does not decide is accepted.
    pub fn filter(name: impl Into<Cow<'static, str>>, hook: Hook, priority: i32) -> Chain {
        Chain {
            base: Some(Base {
                kind: "filter",
                hook,
                priority,
            }),
            ..Chain::regular(name)
        }
    }

    /// A base chain that sees the first packet of each connection and may translate its addresses.
    pub fn nat(name: impl Into<Cow<'static, str>>, hook: Hook, priority: i32) -> Chain {
        Chain {
            base: Some(Base {
                kind: "nat",
                hook,
                priority,
            }),
            ..Chain::regular(name)
        }
    }

    /// A base chain that may change packets; a local packet whose mark or destination it changes is
    /// routed anew.
    pub fn route(name: impl Into<Cow<'static, str>>, priority: i32) -> Chain {
        Chain {
            base: Some(Base {
                kind: "route",
                hook: Hook::Output,
                priority,
            }),
            ..Chain::regular(name)
        }
    }

    /// Shown by `nft`; at most 127 bytes.
    pub fn comment(mut self, comment: &str) -> Chain {
        self.comment = comment.to_owned();
        self
    }

    pub(crate) fn attributes(&self, table: &Table) -> Attributes {
        let mut attributes = Attributes::default()
            .text(1, &table.name)
            .text(3, &self.name);
        if let Some(base) = self.base {
            let hook = Attributes::default()
                .number(1, base.hook as u32)
                .number(2, base.priority as u32);
            attributes = attributes.nested(4, hook).text(7, base.kind);
        }
        if self.comment.is_empty() {
            attributes
        } else {
            attributes.bytes(12, &comment_data(0, &self.comment))
        }
    }
}

/// What becomes of a packet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Verdict {
    Accept,
    Drop,
    /// Goes on after the rule that sent the packet to this chain.
    Return,
    /// To a chain, and back when that has not decided.
    Jump(Cow<'static, str>),
    /// To a chain, for good.
    Goto(Cow<'static, str>),
}

impl Verdict {
    pub fn jump(chain: impl Into<Cow<'static, str>>) -> Verdict {
        Verdict::Jump(chain.into())
    }

    pub fn goto(chain: impl Into<Cow<'static, str>>) -> Verdict {
        Verdict::Goto(chain.into())
    }

    pub(crate) fn attributes(&self) -> Attributes {
        let (code, chain) = match self {
            Verdict::Drop => (0, None),
            Verdict::Accept => (1, None),
            Verdict::Jump(chain) => (-3, Some(chain)),
            Verdict::Goto(chain) => (-4, Some(chain)),
            Verdict::Return => (-5, None),
        };
        let attributes = Attributes::default().number(1, code as u32);
        match chain {
            Some(chain) => attributes.text(2, chain),
            None => attributes,
        }
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<Verdict> {
        let chain = || wire::attribute(bytes, 2).map(wire::text);
        match wire::number(wire::attribute(bytes, 1)?) as u32 as i32 {
            0 => Some(Verdict::Drop),
            1 => Some(Verdict::Accept),
            -3 => chain().map(Verdict::jump),
            -4 => chain().map(Verdict::goto),
            -5 => Some(Verdict::Return),
            _ => None,
        }
    }
}
