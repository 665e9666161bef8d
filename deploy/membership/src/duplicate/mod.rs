//! A copy of a machine, such as a cloned VM, has that machine's identity: its node, its member of
//! the store and its keys. Only one of the two may run.
//!
//! The one that runs keeps the identity. A machine that finds another [`holder`], or that has both
//! another address and other [`hardware`], changes nothing but a mark of its own. The mark keeps it
//! from starting when the original is off for a moment.
//!
//! Host names and MAC addresses prove nothing, since they change on one machine too. A certificate,
//! a member ID or a Lease does.

mod hardware;
mod holder;

use std::net::IpAddr;
use std::path::PathBuf;

use hardware::Hardware;
use k8s_openapi::api::core::v1::Node;
use keelson_machine::cluster::{Cluster, Layout, Network};
use keelson_machine::processes::supervisor;
use keelson_machine::{files, host};
use keelson_terminal::{Error, Result, output};

use crate::incarnation::Contacts;

/// It holds the reason.
fn mark_file(layout: &Layout) -> PathBuf {
    layout.configuration().join("duplicate")
}

fn error(reason: &str) -> Error {
    Error::new(format!("this machine has the identity of another one, and stays stopped: {reason}")).hint(
        "if it is a copy, type here `keelson down --purge`, which leaves the other machine and the cluster as they are; then it can \
         join under a name of its own. If it is the original, or is to take its place, stop the other for good, and type here \
         `keelson up --moved`",
    )
}

fn mark(layout: &Layout, reason: &str) -> Error {
    if let Err(error) = files::write(&mark_file(layout), reason.as_bytes(), 0o600) {
        output::warn(format_args!(
            "Warning: this machine will start once the other is off: {error}"
        ));
    }
    error(reason)
}

fn runs_at(cluster: &Cluster, address: IpAddr) -> String {
    format!(
        "the node {} runs at {address}, and one of the two is a copy (clone)",
        cluster.machine_name()
    )
}

/// Fails on a machine that was found to be a duplicate.
pub fn refuse(layout: &Layout) -> Result<()> {
    match mark_file(layout).exists() {
        true => Err(error(
            &files::text(&mark_file(layout)).unwrap_or_else(|error| error.to_string()),
        )),
        false => Ok(()),
    }
}

/// The address that the machine had at its last start, if it has it no more.
fn lost_address(cluster: &Cluster) -> Option<IpAddr> {
    cluster.address.filter(|address| !host::is_here(*address))
}

/// Before a start or a join changes anything. With `has_moved`, the administrator says that the
/// other machine is gone.
pub async fn check(layout: &Layout, has_moved: bool) -> Result<()> {
    let Some(cluster) = Cluster::load(layout)?.filter(|cluster| cluster.network == Network::Host)
    else {
        return Ok(());
    };
    // A reboot takes these away, which says nothing of where the machine is.
    host::network::ensure_overlay_addresses(&cluster).await?;
    let (hardware, lost) = (Hardware::of_this_machine(), lost_address(&cluster));
    let is_other_hardware = hardware.differs_from(&Hardware::recorded(layout));
    // An original that has found its copy running needs no flag once that is off. It does not start
    // by itself, since the copy may be the machine after a move, and be rebooting.
    let is_typed = [supervisor::IN_UNIT, supervisor::STORED_SETTINGS]
        .iter()
        .all(|name| std::env::var_os(name).is_none());
    let is_original = lost.is_none() && !is_other_hardware;
    if !(has_moved || is_original && is_typed) {
        refuse(layout)?;
    }
    let holder = match holder::at(layout, &cluster, lost).await {
        None if !supervisor::is_running(layout) => {
            holder::by_the_cluster(layout, &cluster, is_other_hardware).await
        }
        found => found,
    };
    if let Some(address) = holder {
        return Err(mark(layout, &runs_at(&cluster, address)));
    }
    // A cluster of one machine has nobody whom a copy could deceive.
    let has_others = !cluster.is_alone() || !Contacts::load(layout).workers.is_empty();
    let lost = lost.or(cluster.address.filter(|_| cluster.is_behind_nat()));
    if let Some(lost) = lost.filter(|_| is_other_hardware && has_others && !has_moved) {
        let node = &cluster.machine_name();
        return Err(mark(
            layout,
            &format!(
                "its files are those of the node {node} at {lost}, which had another machine ID or system UUID"
            ),
        ));
    }
    if has_moved {
        // Also if this start fails, and the machine has to join again.
        note_hardware(layout);
    }
    files::remove(&mark_file(layout))
}

/// For a machine that has passed the [`check`]. On a full disk the cluster starts without it.
pub fn note_hardware(layout: &Layout) {
    let _ = Hardware::of_this_machine().record(layout);
}

/// For a machine that runs: it was copied with its memory, or both started while they could not see
/// each other. `node` is as the cluster has it, which decides for the machine that has registered
/// last.
pub async fn watch(layout: &Layout, cluster: &Cluster, node: Option<&Node>) -> Result<()> {
    let found = match node {
        Some(node) => holder::at_address_of(layout, cluster, node).await,
        None => holder::at(layout, cluster, lost_address(cluster)).await,
    };
    found.map_or_else(
        || refuse(layout),
        |address| Err(mark(layout, &runs_at(cluster, address))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(address: [u8; 4], is_alone: bool) -> Result<(tempfile::TempDir, Layout)> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, mut cluster) = (
            Layout::new(root.path()),
            Cluster::new(0, Network::Host, 1, 1, PathBuf::new()),
        );
        // Without a CA and a kubeconfig, it connects to nobody.
        (cluster.address, cluster.open_store) = (Some(address.into()), !is_alone);
        cluster.save(&layout)?;
        Ok((root, layout))
    }

    #[tokio::test]
    async fn a_mark_stays_on_a_copy_until_it_is_said_to_have_moved() -> Result<()> {
        let (_root, copy) = machine([192, 0, 2, 1], false)?;
        check(&copy, false).await?;
        mark(&copy, "the reason");
        assert!(
            check(&copy, false)
                .await
                .is_err_and(|error| error.to_string().contains("the reason"))
        );
        check(&copy, true).await?;
        refuse(&copy)?;

        let (_root, original) = machine([127, 0, 0, 1], false)?;
        mark(&original, "the reason");
        check(&original, false).await?;
        refuse(&original)
    }
}
