//! The ruleset in nftables: written whole once, and as differences from then on.
//!
//! Each IP family has a table that filters what the node forwards. Packets between two pods on one
//! bridge come there too if the kernel has br_netfilter and it is switched on for the family. Where
//! it is not, a second table filters them on the bridge itself. While no pod is isolated there is
//! no table at all.

use std::net::IpAddr;

use imbl::ordmap::DiffItem;
use keelson_nftables::dump::Fingerprint;
use keelson_nftables::{Batch, Element, Error, Family, IpVersion, Table, Verdict, dump};

use super::policy::Direction;
use super::ruleset::{Member, Members, Ruleset, Set, chain_of};
use super::{frame, translate};

pub const TABLE: &str = "keelson-policies";
/// Both IP families have their tables for bridges in the same family of nftables.
pub const BRIDGE_TABLE_OF_IPV6: &str = "keelson-policies6";
/// A copy that filters while a table is replaced.
pub const INTERIM_TABLE: &str = "keelson-policies-interim";

/// The tables of one IP family.
pub struct Kernel {
    version: IpVersion,
    /// Addresses of this node at which pods ask for names.
    name_servers: Vec<IpAddr>,
    /// What is in the kernel; `None` while that is not known.
    written: Option<Written>,
}

struct Written {
    ruleset: Ruleset,
    tables: Vec<Table>,
    fingerprints: Vec<Option<Fingerprint>>,
}

impl Kernel {
    pub fn new(version: IpVersion, name_servers: &[IpAddr]) -> Kernel {
        let name_servers = name_servers
            .iter()
            .copied()
            .filter(|address| version.has(*address))
            .collect();
        Kernel {
            version,
            name_servers,
            written: None,
        }
    }

    /// Makes the kernel's rules these, all at once. Blocks for as long as the kernel takes.
    pub fn write(&mut self, ruleset: Ruleset) -> Result<(), Error> {
        if ruleset.is_empty()
            && self
                .written
                .as_ref()
                .is_some_and(|written| written.ruleset.is_empty())
        {
            return Ok(());
        }
        if let Some(written) = self
            .written
            .take_if(|written| !written.ruleset.is_empty() && !ruleset.is_empty())
        {
            let mut batch = Batch::default();
            for table in &written.tables {
                write_difference(&mut batch, table, self.version, &written.ruleset, &ruleset);
            }
            match batch.commit() {
                Ok(()) => {
                    self.written = Some(Written { ruleset, ..written });
                    return Ok(());
                }
                Err(error) => tracing::warn!(%error, "rewriting all NetworkPolicy rules"),
            }
        }
        let tables = self.write_whole(&ruleset)?;
        self.written = Some(Written {
            ruleset,
            tables,
            fingerprints: self.fingerprints()?,
        });
        Ok(())
    }

    /// Whether the tables are still those that were written: others may clear all of nftables, or
    /// load a saved ruleset.
    pub fn is_intact(&self) -> Result<bool, Error> {
        let Some(written) = &self.written else {
            return Ok(true);
        };
        let found = self.fingerprints()?;
        // The tables may have been flushed even before their fingerprints were taken.
        Ok(found == written.fingerprints && found.iter().flatten().count() == written.tables.len())
    }

    /// No difference touches the chain that is counted.
    fn fingerprints(&self) -> Result<Vec<Option<Fingerprint>>, Error> {
        tables_of(self.version)
            .iter()
            .map(|table| dump::fingerprint(table, Some(frame::DROPPED.name)))
            .collect()
    }

    /// To be called when something else than this has changed the tables.
    pub fn forget(&mut self) {
        self.written = None;
    }

    /// One transaction is not enough to replace a table. A packet takes the current generation anew
    /// at each base chain, so it could pass the new chain before the commit and the old one after
    /// it, and find both empty.
    fn write_whole(&self, ruleset: &Ruleset) -> Result<Vec<Table>, Error> {
        let tables = tables_of(self.version);
        let interim = tables
            .each_ref()
            .map(|table| Table::new(table.family, INTERIM_TABLE));
        let needs_interim = !ruleset.is_empty() && exists(&tables[0])?;
        if needs_interim {
            self.replace(&interim, ruleset)?;
            wait_for_packets();
        }
        let written = self.replace(&tables, ruleset)?;
        if needs_interim {
            wait_for_packets();
        }
        // An earlier process may have left its copy behind.
        self.replace(&interim, &Ruleset::default())?;
        Ok(written)
    }

    /// Deletes the tables, and writes and returns those that the ruleset needs.
    fn replace(&self, tables: &[Table], ruleset: &Ruleset) -> Result<Vec<Table>, Error> {
        let (mut batch, mut written) = (Batch::default(), Vec::new());
        for table in tables {
            if exists(table)? {
                batch.delete_table(table);
            }
            let is_needed = table.family != Family::Bridge || !self.version.sees_bridged_packets();
            if !ruleset.is_empty() && is_needed {
                frame::write(&mut batch, table, self.version, &self.name_servers);
                write_difference(
                    &mut batch,
                    table,
                    self.version,
                    &Ruleset::default(),
                    ruleset,
                );
                written.push(table.clone());
            }
        }
        batch.commit()?;
        Ok(written)
    }
}

/// Waits for an RCU grace period, after which no packet is left in a hook that it entered before
/// the last commit.
///
/// A kernel with `nohz_full` refuses. There a packet would still have to stall across two commits
/// to pass.
fn wait_for_packets() {
    // SAFETY: the call takes no pointer.
    unsafe { libc::syscall(libc::SYS_membarrier, libc::MEMBARRIER_CMD_GLOBAL, 0, 0) };
}

pub fn tables_of(version: IpVersion) -> [Table; 2] {
    let on_bridges = if version == IpVersion::V4 {
        TABLE
    } else {
        BRIDGE_TABLE_OF_IPV6
    };
    [
        Table::new(version.family(), TABLE),
        Table::new(Family::Bridge, on_bridges),
    ]
}

pub fn exists(table: &Table) -> Result<bool, Error> {
    match dump::tables(table.family) {
        Ok(names) => Ok(names.iter().any(|name| *name == table.name)),
        // A kernel without nftables for bridges has no table there.
        Err(error) if error.is(libc::EAFNOSUPPORT) || error.is(libc::EOPNOTSUPP) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The order is the kernel's: what is named must be there already, and what goes must not be named
/// any more.
fn write_difference(
    batch: &mut Batch,
    table: &Table,
    version: IpVersion,
    old: &Ruleset,
    new: &Ruleset,
) {
    for (name, set) in &new.sets {
        let known = old.sets.get(name);
        if known.is_none() {
            batch.add_set(table, &translate::set(version, name, set));
        }
        write_members(batch, table, version, name, known, set);
    }
    for chain in new
        .chains
        .keys()
        .filter(|chain| !old.chains.contains_key(*chain))
    {
        batch.add_chain(table, &keelson_nftables::Chain::regular(chain.clone()));
    }
    for (chain, rules) in &new.chains {
        match old.chains.get(chain) {
            Some(known) if known == rules => continue,
            Some(_) => batch.flush_chain(table, chain),
            None => {}
        }
        for rule in rules {
            batch.add_rule(table, chain, &translate::rule(table.family, version, rule));
        }
    }

    for direction in Direction::BOTH {
        let map = frame::isolated(version, direction);
        let of = |from: &Ruleset, without: &Ruleset| -> Vec<Element> {
            let only = from
                .isolated
                .difference(&without.isolated)
                .filter(|(known, _)| *known == direction);
            only.map(|(_, address)| {
                Element::new(*address).verdict(Verdict::goto(chain_of(direction, *address)))
            })
            .collect()
        };
        batch.delete_elements(table, &map, of(old, new));
        batch.add_elements(table, &map, of(new, old));
    }
    let gone: Vec<&String> = old
        .chains
        .keys()
        .filter(|chain| !new.chains.contains_key(*chain))
        .collect();
    // They may lead to one another.
    gone.iter()
        .for_each(|chain| batch.flush_chain(table, chain));
    gone.iter()
        .for_each(|chain| batch.delete_chain(table, chain));
    for name in old.sets.keys().filter(|name| !new.sets.contains_key(*name)) {
        batch.delete_set(table, name);
    }
}

fn write_members(
    batch: &mut Batch,
    table: &Table,
    version: IpVersion,
    name: &str,
    old: Option<&Set>,
    new: &Set,
) {
    let set = translate::set(version, name, new);
    let Some(members) = new.members() else {
        // Ranges never change: another block is another set.
        if let (None, Set::Ranges(ranges)) = (old, new) {
            batch.add_elements(
                table,
                &set,
                ranges
                    .iter()
                    .map(|(first, last)| Element::range(*first, *last)),
            );
        }
        return;
    };
    let none = Members::new();
    let known = old.and_then(Set::members).unwrap_or(&none);
    let element = |member: &Member| match *member {
        Member::Address(address) => Element::new(address),
        Member::Endpoint(address, protocol, port) => {
            Element::new((address, protocol.number(), port))
        }
    };
    let (mut added, mut removed) = (Vec::new(), Vec::new());
    for difference in known.diff(members) {
        match difference {
            DiffItem::Add(member, _) => added.push(element(member)),
            DiffItem::Remove(member, _) => removed.push(element(member)),
            DiffItem::Update { .. } => {}
        }
    }
    batch.delete_elements(table, &set, removed);
    batch.add_elements(table, &set, added);
}

#[cfg(test)]
mod tests;
