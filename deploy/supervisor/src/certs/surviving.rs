//! The revocations that outlive a restore: those of the stores that it replaces.
//!
//! A backup lacks the revocations that came after it. Lists are therefore merged, and a revocation in any of them stays. That also
//! brings back one that was undone in only some of them, which is the safe side.

use std::path::Path;

use keelson_cli::{Error, Result, output};
use keelson_process::identity::revocation::{Entry, STORE_KEY};

use super::remembered_revocations;
use super::revoked::{self, CANARY};
use crate::cluster::Layout;
use crate::incarnation;
use crate::store::{self, Access};

/// Adds the revocations that the list lacks, and returns their names. Of two for the same name and key, the later one covers more.
pub fn merge(list: &mut Vec<Entry>, others: &[Entry]) -> Vec<String> {
    let mut added = Vec::new();
    for other in others.iter().filter(|other| other.name != CANARY) {
        match list.iter_mut().find(|own| own.name == other.name && own.key_sha256 == other.key_sha256) {
            Some(own) if own.revoked_at >= other.revoked_at => continue,
            Some(own) => own.revoked_at = other.revoked_at,
            None => list.push(other.clone()),
        }
        added.push(other.name.clone());
    }
    added.sort_unstable();
    added.dedup();
    added
}

/// Reads the list with `raftstore get`, from the source that the flag names.
fn read_offline(flag: &str, source: &Path) -> Result<Vec<Entry>> {
    let json = store::raftstore(&["get".to_owned(), STORE_KEY.to_owned(), format!("{flag}={}", source.display())])?;
    if json.trim().is_empty() {
        return Ok(Vec::new());
    }
    serde_json::from_str(&json).map_err(|error| Error::tried("read the list of revoked certificates", error))
}

pub fn in_snapshot(file: &Path) -> Result<Vec<Entry>> {
    read_offline("--snapshot", file)
}

/// Returns the revocations that this machine has of the cluster with this ID. Its members must have stopped.
///
/// A store that cannot be read only gets a warning, since that may be why it is replaced. One whose configuration is gone counts as
/// the cluster's.
pub fn on_this_machine(layout: &Layout, cluster_id: &str) -> Result<Vec<Entry>> {
    let is_foreign = incarnation::cluster_id(layout).is_ok_and(|own| own != cluster_id);
    let members = if is_foreign { Vec::new() } else { store::member_directories(layout)? };
    let (mut entries, mut failures) = (Vec::new(), Vec::new());
    for data_dir in &members {
        match read_offline("--data-dir", data_dir) {
            Ok(found) => drop(merge(&mut entries, &found)),
            Err(error) => failures.push(error),
        }
    }
    if failures.len() < members.len() {
        return Ok(entries);
    }
    if let Some(error) = failures.first() {
        output::warn(format_args!(
            "Warning: the revocations in this machine's store cannot be read: {error}. Those that were typed here stay; \
             check the others with `keelson certs revoke --list`."
        ));
    }
    Ok(remembered_revocations::load(layout, cluster_id))
}

/// Adds revocations to a running store, and returns the names of those that it lacked.
pub async fn hand_over(access: &Access, entries: &[Entry]) -> Result<Vec<String>> {
    let added = merge(&mut revoked::read_from(access).await?.0, entries);
    if !added.is_empty() {
        let add = |list: &mut Vec<Entry>| {
            merge(list, entries);
            Ok(())
        };
        revoked::change_in(access, add).await?;
    }
    Ok(added)
}
