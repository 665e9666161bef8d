//! The parts of the proxy that can be left to other software. Their rules outlive the process, so
//! they have to be removed.

use keelson_nftables::{Batch, Connection, Family, IpVersion, Table, dump};
use keelson_process::BoxError;

use crate::options::{NodePortAddresses, Options, Part};
use crate::{dns, policies, services};

impl Part {
    /// Removes what an earlier process has left of it.
    pub async fn remove(self, options: &Options) -> Result<(), BoxError> {
        match self {
            Part::Services => {
                let selection = &options.nodeport_addresses;
                if selection.contains(&NodePortAddresses::LOOPBACK) {
                    services::loopback::set_routed(false)?;
                }
            }
            Part::NetworkPolicy => policies::pass_all(&options.runtime_dir)?,
            Part::Dns => {
                for address in &options.cluster_dns {
                    dns::remove_address(*address).await?;
                }
            }
        }
        self.remove_tables()
    }

    fn remove_tables(self) -> Result<(), BoxError> {
        let names: &[&str] = match self {
            Part::Services => &[services::TABLE],
            Part::NetworkPolicy => &policies::TABLES,
            Part::Dns => &[dns::TABLE],
        };
        names
            .iter()
            .try_for_each(|name| remove_tables(name, &[Family::Ipv4, Family::Ipv6, Family::Bridge]))
    }
}

/// A saved ruleset can bring back the tables of a disabled part, or of an IP family that no part
/// looks after.
pub fn remove_unused_tables(options: &Options) -> Result<(), BoxError> {
    for version in IpVersion::BOTH {
        if options.pods_of(version).is_none() {
            remove_tables(services::TABLE, &[version.family()])?;
        }
        if !options
            .cluster_dns
            .iter()
            .any(|address| version.has(*address))
        {
            remove_tables(dns::TABLE, &[version.family()])?;
        }
    }
    options
        .disable
        .iter()
        .try_for_each(|part| part.remove_tables())
}

fn remove_tables(name: &'static str, families: &[Family]) -> Result<(), BoxError> {
    let mut batch = Batch::default();
    for &family in families {
        // An error says that the kernel has no such family.
        if dump::tables(family).is_ok_and(|tables| tables.iter().any(|table| table == name)) {
            batch.clear_table(&Table::new(family, name));
        }
    }
    if !batch.is_empty() {
        Connection::open()?.commit(&batch)?;
    }
    Ok(())
}
