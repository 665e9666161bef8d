//! The revocations that outlive a restore: those of the stores that it replaces.
//!
//! A backup lacks the revocations that came after it. Lists are therefore merged, and a revocation in any of them stays. That also
//! brings back one that was undone in only some of them, which is the safe side.

use std::path::{Path, PathBuf};

use keelson_cli::{Error, Result, output};
use keelson_process::identity::revocation::{Entry, STORE_KEY};
use serde::{Deserialize, Serialize};

use super::revoked::{self, CANARY};
use crate::cluster::Layout;
use crate::store::{self, Access};
use crate::{files, incarnation};

/// The list as this machine last wrote or merged it. It stands in for a store that is lost, damaged, or already set aside.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Remembered {
    cluster_id: String,
    entries: Vec<Entry>,
}

fn file(layout: &Layout) -> PathBuf {
    layout.state().join("revoked-certificates.json")
}

/// Keeps a copy of the list of this machine's own cluster.
pub(super) fn remember(layout: &Layout, entries: &[Entry]) -> Result<()> {
    remember_for(layout, &incarnation::cluster_id(layout)?, entries)
}

/// Keeps a copy of the list of the cluster with this ID.
pub fn remember_for(layout: &Layout, cluster_id: &str, entries: &[Entry]) -> Result<()> {
    let remembered = Remembered { cluster_id: cluster_id.to_owned(), entries: entries.to_vec() };
    files::write(&file(layout), &serde_json::to_vec(&remembered).expect("entries are always JSON"), 0o600)
}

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
    let remembered = files::json::<Remembered>(&file(layout)).filter(|it| it.cluster_id == cluster_id);
    Ok(remembered.map(|it| it.entries).unwrap_or_default())
}

/// Adds revocations to a running store, and returns the names of those that it lacked.
pub async fn hand_over(access: &Access, entries: &[Entry]) -> Result<Vec<String>> {
    let added = merge(&mut revoked::read_from(access, false).await?.0, entries);
    if !added.is_empty() {
        let add = |list: &mut Vec<Entry>| {
            merge(list, entries);
            Ok(())
        };
        revoked::change_in(access, add).await?;
    }
    Ok(added)
}
