//! The parts of the proxy that can be left to other software. Their rules outlive the process, so they have to be removed.

use keelson_nftables::{Batch, Connection, Family, Table, dump};
use keelson_process::BoxError;

use crate::options::{Options, Part};
use crate::{dns, policies, services};

impl Part {
    /// Removes what an earlier process has left of it.
    pub async fn remove(self, options: &Options) -> Result<(), BoxError> {
        match self {
            Part::Services => remove_tables(services::TABLE),
            Part::NetworkPolicy => {
                policies::pass_all(&options.runtime_dir)?;
                policies::TABLES.into_iter().try_for_each(remove_tables)
            }
            Part::Dns => {
                for address in &options.cluster_dns {
                    dns::remove_address(*address).await?;
                }
                remove_tables(dns::TABLE)
            }
        }
    }
}

fn remove_tables(name: &'static str) -> Result<(), BoxError> {
    let mut batch = Batch::default();
    for family in [Family::Ipv4, Family::Ipv6, Family::Bridge] {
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
