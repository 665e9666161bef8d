//! Firewalls of others that forward nothing and let nobody in by themselves, such as Docker's and
//! ufw's.
//!
//! What one table accepts another may still drop. Whoever needs packets forwarded or taken in on
//! such a host has to be let through in the very chains that drop them, by rules of his own. They
//! go when somebody flushes those chains.
//!
//! The rules for a whole network stand last, so that they replace only the policy and whatever else
//! the chain denies stays denied.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::dump::RuleInfo;
use crate::fields::{meta, th};
use crate::socket;
use crate::wire::{self, Attributes, SUBSYSTEM};
use crate::{Batch, Error, Family, Hook, IpVersion, Rule, Table, Verdict, dump};

const GET_CHAIN: u16 = SUBSYSTEM << 8 | 4;
/// How the names of all clusters on a machine begin. They must not compete for the last position.
const CLUSTERS: &str = "keelson";

/// What is to get through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    /// What is forwarded from a network and to it.
    Network(IpNet),
    Opening(Opening),
}

/// From a network to one port of this machine, and to no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opening {
    pub from: IpNet,
    pub address: IpAddr,
    /// `libc::IPPROTO_TCP as u8` and the like.
    pub protocol: u8,
    pub port: u16,
}

impl fmt::Display for Opening {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Opening {
            from,
            address,
            protocol,
            port,
        } = self;
        write!(
            formatter,
            "from {from} to {address} protocol {protocol} port {port}"
        )
    }
}

/// A base chain at the hook Forward or Input.
struct Gate {
    table: Table,
    chain: String,
    hook: u64,
    /// What none of its rules accepts.
    drops: bool,
}

fn gates() -> Result<Vec<Gate>, Error> {
    const DROP: u64 = 0;
    let mut found = Vec::new();
    for family in [Family::Inet, Family::Ipv4, Family::Ipv6] {
        found.extend(socket::dump(
            GET_CHAIN,
            family.number(),
            &Attributes::default(),
            |message| {
                let attributes = message.attributes();
                let hook = wire::attribute(wire::attribute(attributes, 4)?, 1).map(wire::number)?;
                let table = wire::attribute(attributes, 1).map(wire::text)?;
                let chain = wire::attribute(attributes, 3).map(wire::text)?;
                let drops = wire::attribute(attributes, 5).map(wire::number) == Some(DROP);
                let is_gate = [Hook::Forward, Hook::Input]
                    .iter()
                    .any(|known| *known as u64 == hook);
                is_gate.then(|| Gate {
                    table: Table::new(family, table),
                    chain,
                    hook,
                    drops,
                })
            },
        )?);
    }
    Ok(found)
}

/// Opens the passages in every chain that would drop their packets, by rules whose comments begin
/// with `name`. Those that are there stay, or move behind the rules that others have added.
pub fn let_through(name: &str, passages: &[Passage]) -> Result<(), Error> {
    let mut outcome = Ok(());
    for gate in gates()?.into_iter().filter(|gate| gate.drops) {
        let mut present = dump::rules(&gate.table)?;
        present.retain(|known| known.chain == gate.chain);
        let is_foreign = |known: &RuleInfo| {
            !known.comment.starts_with(name) && !known.comment.starts_with(CLUSTERS)
        };
        let last_foreign = present.iter().rposition(is_foreign);
        let mut batch = Batch::default();
        for (comment, rule) in passages.iter().flat_map(|passage| rules(&gate, passage)) {
            let comment = format!("{name}: {comment}");
            let (position, rule) = (
                present.iter().position(|known| known.comment == comment),
                rule.comment(&comment),
            );
            match position {
                None if gate.hook == Hook::Input as u64 => {
                    batch.insert_rule(&gate.table, &gate.chain, &rule)
                }
                None => batch.add_rule(&gate.table, &gate.chain, &rule),
                Some(own) if gate.hook == Hook::Forward as u64 && position < last_foreign => {
                    batch.delete_rule(&gate.table, &gate.chain, present[own].handle);
                    batch.add_rule(&gate.table, &gate.chain, &rule);
                }
                Some(_) => {}
            }
        }
        // A table may belong to a process that lets nobody else change it: the others are opened
        // all the same.
        outcome = outcome.and(batch.commit());
    }
    outcome
}

/// What a passage needs in one chain, each rule with its comment. iptables has to understand them
/// in its own tables: these are what it writes itself.
fn rules(gate: &Gate, passage: &Passage) -> Vec<(String, Rule)> {
    let (Passage::Network(network) | Passage::Opening(Opening { from: network, .. })) = *passage;
    let version = IpVersion::of(network.addr());
    let (source, destination) = (version.source(), version.destination());
    let begun = match gate.table.family {
        Family::Inet => Rule::new().is(meta::NFPROTO, version.nfproto()),
        family if family == version.family() => Rule::new(),
        _ => return Vec::new(),
    };
    let within = |field| begun.clone().within(field, network);
    match *passage {
        Passage::Network(_) if gate.hook == Hook::Forward as u64 => vec![
            (
                format!("from {network}"),
                within(source).verdict(Verdict::Accept),
            ),
            (
                format!("to {network}"),
                within(destination).verdict(Verdict::Accept),
            ),
        ],
        Passage::Opening(opening) if gate.hook == Hook::Input as u64 => {
            let rule = within(source)
                .is(destination, opening.address)
                .is(meta::L4PROTO, opening.protocol);
            vec![(
                opening.to_string(),
                rule.is(th::DPORT, opening.port).verdict(Verdict::Accept),
            )]
        }
        _ => Vec::new(),
    }
}

/// Takes away all rules that `let_through` made under this name.
pub fn take_back(name: &str) -> Result<(), Error> {
    let ours = format!("{name}: ");
    for gate in gates()? {
        let mut batch = Batch::default();
        let rules = dump::rules(&gate.table)?;
        for rule in rules
            .iter()
            .filter(|rule| rule.chain == gate.chain && rule.comment.starts_with(&ours))
        {
            batch.delete_rule(&gate.table, &gate.chain, rule.handle);
        }
        batch.commit()?;
    }
    Ok(())
}
