//! A table of nftables whose rules are about a set of addresses, and which exists only while that
//! set has any.

use std::collections::BTreeSet;
use std::net::IpAddr;

use keelson_nftables::{Batch, Element, Error, IpVersion, Set, Table, dump};

/// Makes the table `name` of each family have these addresses in the set `set`, and the chains that
/// `add_chains` adds. Unless the addresses have changed, it writes only a table that is missing, as
/// after a firewall's reload. Blocks.
pub fn install(
    [name, set]: [&'static str; 2],
    addresses: &BTreeSet<IpAddr>,
    has_changed: bool,
    add_chains: impl Fn(&mut Batch, &Table, IpVersion, &Set),
) -> Result<(), Error> {
    let mut batch = Batch::default();
    for version in IpVersion::BOTH {
        let table = Table::new(version.family(), name);
        if dump::tables(version.family())?
            .iter()
            .any(|found| found == name)
        {
            if !has_changed {
                continue;
            }
            batch.delete_table(&table);
        }
        let elements: Vec<_> = addresses
            .iter()
            .copied()
            .filter(|it| version.has(*it))
            .map(Element::new)
            .collect();
        if !elements.is_empty() {
            let set = Set::new(set, &[version.address_type()]);
            batch.add_table(&table);
            batch.add_set(&table, &set);
            batch.add_elements(&table, &set, elements);
            add_chains(&mut batch, &table, version, &set);
        }
    }
    if batch.is_empty() {
        Ok(())
    } else {
        batch.commit()
    }
}
