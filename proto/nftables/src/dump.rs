//! What is in the kernel.

use std::io;

use crate::socket::{self, Netlink};
use crate::wire::{self, Attributes, FLAG_REQUEST, Header, SUBSYSTEM};
use crate::{Element, Error, Family, Set, Table};

const GET_TABLE: u16 = SUBSYSTEM << 8 | 1;
const GET_CHAIN: u16 = SUBSYSTEM << 8 | 4;
const GET_RULE: u16 = SUBSYSTEM << 8 | 7;
const GET_SET: u16 = SUBSYSTEM << 8 | 10;
const GET_ELEMENTS: u16 = SUBSYSTEM << 8 | 13;
const GET_GENERATION: u16 = SUBSYSTEM << 8 | 16;

/// A rule: where it is, the handle by which it can be deleted, and its comment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleInfo {
    pub chain: String,
    pub handle: u64,
    pub comment: String,
}

/// A number that changes with every change of any table of this network namespace.
pub fn generation() -> Result<u32, Error> {
    let socket = Netlink::open()?;
    let mut buffer = Vec::new();
    let header = Header {
        kind: GET_GENERATION,
        flags: FLAG_REQUEST,
        sequence: 1,
        family: 0,
        resource: 0,
    };
    wire::write(&mut buffer, header, &Attributes::default());
    socket.send(&buffer)?;
    let datagram = socket.receive()?;
    let message = wire::messages(&datagram)
        .next()
        .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))?;
    if message.kind == wire::TYPE_ERROR {
        return Err(io::Error::from_raw_os_error(message.error()).into());
    }
    Ok(wire::attribute(message.attributes(), 1)
        .map(wire::number)
        .unwrap_or_default() as u32)
}

/// The names of all tables of a family.
pub fn tables(family: Family) -> Result<Vec<String>, Error> {
    socket::dump(
        GET_TABLE,
        family.number(),
        &Attributes::default(),
        |message| wire::attribute(message.attributes(), 1).map(wire::text),
    )
}

/// Changes when a saved ruleset is loaded: after a flush the table has a new handle, and without
/// one its rules are doubled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    handle: u64,
    rules: usize,
}

/// Returns `None` if there is no such table. Only the rules of `chain` count, if one is named.
pub fn fingerprint(table: &Table, chain: Option<&str>) -> Result<Option<Fingerprint>, Error> {
    let family = table.family.number();
    let handles = socket::dump(GET_TABLE, family, &Attributes::default(), |message| {
        let name = wire::attribute(message.attributes(), 1).map(wire::text)?;
        (name == table.name)
            .then(|| wire::attribute(message.attributes(), 4).map_or(0, wire::number))
    });
    let handles = match handles {
        // The kernel lacks the whole family.
        Err(error) if error.is(libc::EAFNOSUPPORT) || error.is(libc::EOPNOTSUPP) => {
            return Ok(None);
        }
        handles => handles?,
    };
    let Some(&handle) = handles.first() else {
        return Ok(None);
    };
    let rules = match chain {
        Some(chain) => rule_user_data(family, &table.name, chain)?.len(),
        None => rules(table)?.len(),
    };
    Ok(Some(Fingerprint { handle, rules }))
}

/// Returns true if one of the sets exists with another description for `nft`, as it does when `nft`
/// itself has created it. Adding the set again does not change that description.
pub fn describes_differently(table: &Table, sets: &[Set]) -> Result<bool, Error> {
    let attributes = Attributes::default().text(1, &table.name);
    let differences = socket::dump(GET_SET, table.family.number(), &attributes, |message| {
        let name = wire::attribute(message.attributes(), 2).map(wire::text)?;
        let set = sets.iter().find(|set| set.name == name)?;
        Some(wire::attribute(message.attributes(), 13).unwrap_or_default() != set.user_data())
    })?;
    Ok(differences.contains(&true))
}

/// The names of a table's chains.
pub fn chains(table: &Table) -> Result<Vec<String>, Error> {
    // The kernel tells those of all tables.
    socket::dump(
        GET_CHAIN,
        table.family.number(),
        &Attributes::default(),
        |message| {
            let of_table = wire::attribute(message.attributes(), 1).map(wire::text);
            wire::attribute(message.attributes(), 3)
                .map(wire::text)
                .filter(|_| of_table.as_deref() == Some(&table.name))
        },
    )
}

/// The names of a table's sets.
pub fn sets(table: &Table) -> Result<Vec<String>, Error> {
    let attributes = Attributes::default().text(1, &table.name);
    socket::dump(GET_SET, table.family.number(), &attributes, |message| {
        wire::attribute(message.attributes(), 2).map(wire::text)
    })
}

/// A table's rules, chain by chain, in order.
pub fn rules(table: &Table) -> Result<Vec<RuleInfo>, Error> {
    let attributes = Attributes::default().text(1, &table.name);
    socket::dump(GET_RULE, table.family.number(), &attributes, |message| {
        let attributes = message.attributes();
        Some(RuleInfo {
            chain: wire::attribute(attributes, 2).map(wire::text)?,
            handle: wire::attribute(attributes, 3).map(wire::number)?,
            comment: wire::attribute(attributes, 7)
                .and_then(|data| data.get(2..))
                .map(wire::text)
                .unwrap_or_default(),
        })
    })
}

/// What a set holds, none if there is no such set. Of ranges in a set of single values only their
/// beginnings are told.
pub fn elements(table: &Table, set: &Set) -> Result<Vec<Element>, Error> {
    entries(table, set, Element::read)
}

pub(crate) fn entries<T>(
    table: &Table,
    set: &Set,
    read: impl Fn(&[u8]) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let attributes = Attributes::default()
        .text(1, &table.name)
        .text(2, &set.name);
    let lists = socket::dump(
        GET_ELEMENTS,
        table.family.number(),
        &attributes,
        |message| {
            let list = wire::attribute(message.attributes(), 3)?;
            Some(
                wire::attributes(list)
                    .filter_map(|(_, entry)| read(entry))
                    .collect::<Vec<_>>(),
            )
        },
    )?;
    Ok(lists.into_iter().flatten().collect())
}

/// The user data of each rule of a chain; none where there is no such chain.
pub fn rule_user_data(family: u8, table: &str, chain: &str) -> Result<Vec<Vec<u8>>, Error> {
    let attributes = Attributes::default().text(1, table).text(2, chain);
    socket::dump(GET_RULE, family, &attributes, |message| {
        Some(
            wire::attribute(message.attributes(), 7)
                .unwrap_or_default()
                .to_vec(),
        )
    })
}
