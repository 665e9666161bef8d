//! The revocations that outlive a restore or a recovery: those of the stores that it replaces.
//!
//! A backup lacks the revocations that came after it. Lists are therefore merged, and a revocation
//! in any of them stays. That also brings back one that was undone in only some of them, which is
//! the safe side.

use std::path::Path;

use futures::future::join_all;
use keelson_machine::cluster::{Cluster, Layout, Server};
use keelson_machine::store;
use keelson_process::identity::revocation::{Entry, STORE_KEY};
use keelson_terminal::{Error, Result, output};
use serde::de::DeserializeOwned;

use super::revocation_files::RevocationFile;
use super::revoked::CANARY;
use crate::incarnation::{self, Contacts, Serving, Signed};
use crate::witness::registry::{self, Witness};

/// Adds the revocations that the list lacks, and returns their names. Of two for the same name and
/// key, the later one covers more.
pub fn merge(list: &mut Vec<Entry>, others: &[Entry]) -> Vec<String> {
    let mut added = Vec::new();
    for other in others.iter().filter(|other| other.name != CANARY) {
        match list
            .iter_mut()
            .find(|own| own.name == other.name && own.key_sha256 == other.key_sha256)
        {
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

/// Reads a list with `raftstore get`, from the source that the flag names.
fn read_offline<T: DeserializeOwned>(key: &str, flag: &str, source: &Path) -> Result<Vec<T>> {
    let json = store::raftstore(&[
        "get".to_owned(),
        key.to_owned(),
        format!("{flag}={}", source.display()),
    ])?;
    if json.trim().is_empty() {
        return Ok(Vec::new());
    }
    serde_json::from_str(&json).map_err(|error| Error::tried(format!("read {key}"), error))
}

pub fn in_snapshot(file: &Path) -> Result<Vec<Entry>> {
    read_offline(STORE_KEY, "--snapshot", file)
}

/// Returns the ID of this machine's cluster. A witness lacks the secret from which it follows, and
/// has been told it.
pub fn own_cluster_id(layout: &Layout) -> Result<String> {
    incarnation::cluster_id(layout).or_else(|error| Contacts::load(layout).cluster_id.ok_or(error))
}

/// Returns the revocations that this machine has of the cluster with this ID. Its members must have
/// stopped.
///
/// A store that cannot be read only gets a warning, since that may be why it is replaced. One whose
/// configuration is gone counts as the cluster's.
pub fn on_this_machine(layout: &Layout, cluster_id: &str) -> Result<Vec<Entry>> {
    let is_foreign = incarnation::cluster_id(layout).is_ok_and(|own| own != cluster_id);
    let members = if is_foreign {
        Vec::new()
    } else {
        store::member_directories(layout)?
    };
    let (mut entries, mut failures) = (Vec::new(), Vec::new());
    for file in [RevocationFile::LastSeen, RevocationFile::Pending] {
        merge(&mut entries, &file.load(layout, cluster_id));
    }
    for data_dir in &members {
        match read_offline(STORE_KEY, "--data-dir", data_dir) {
            Ok(found) => drop(merge(&mut entries, &found)),
            Err(error) => failures.push(error),
        }
    }
    if let Some(error) = failures.first().filter(|_| failures.len() == members.len()) {
        output::warn(format_args!(
            "Warning: the revocations in this machine's store cannot be read: {error}. Those that this machine has seen stay; \
             check them with `keelson certs revoke --list`."
        ));
    }
    Ok(entries)
}

/// Returns the revocations of the servers that still run, and of the witnesses that a snapshot
/// names. `keys` has the cluster's keys.
///
/// A machine that does not tell its list only gets a warning, since it may be the reason for the
/// restore.
pub async fn on_other_machines(
    keys: &Layout,
    cluster: &Cluster,
    serving: &[Serving],
    snapshot: Option<&Path>,
) -> Result<Vec<Entry>> {
    let mut machines: Vec<Server> = serving.iter().map(|it| it.server).collect();
    if let Some(snapshot) = snapshot {
        // The restore itself reports a damaged snapshot.
        let witnesses: Vec<Witness> =
            read_offline(registry::KEY, "--snapshot", snapshot).unwrap_or_default();
        machines.extend(
            witnesses
                .iter()
                .filter(|it| it.incarnation == cluster.incarnation)
                .map(|it| it.machine),
        );
    }
    let latest = incarnation::statements(keys)?
        .last()
        .map_or(0, Signed::incarnation)
        .max(cluster.incarnation);
    let lists = join_all(
        machines
            .iter()
            .map(|machine| incarnation::revocations_of(*machine, keys, latest)),
    )
    .await;
    let mut entries = Vec::new();
    for (machine, list) in machines.iter().zip(lists) {
        match list {
            Ok(list) => drop(merge(&mut entries, &list)),
            Err(error) => warn_of_silence(&machine.address.to_string(), &error),
        }
    }
    Ok(entries)
}

/// Warns that the member of the store at this location has not told its list.
pub fn warn_of_silence(location: &str, error: &Error) {
    output::warn(format_args!(
        "Warning: the store at {location} does not tell its revocations: {error}. They come back when its machine joins again; \
         until then, check `keelson certs revoke --list`."
    ));
}

/// Has the supervisor add revocations to the store that it starts next, before any API server reads
/// that.
pub fn set_pending(layout: &Layout, cluster_id: &str, entries: &[Entry]) -> Result<()> {
    if entries.is_empty() {
        Ok(())
    } else {
        RevocationFile::Pending.save(layout, cluster_id, entries)
    }
}

/// Keeps all surviving revocations for a store that is about to be replaced in place, by a snapshot
/// or by a recovery.
pub async fn keep_through_replacement(
    layout: &Layout,
    cluster: &Cluster,
    serving: &[Serving],
    snapshot: Option<&Path>,
) -> Result<()> {
    let cluster_id = incarnation::cluster_id(layout)?;
    let mut entries = on_this_machine(layout, &cluster_id)?;
    merge(
        &mut entries,
        &on_other_machines(layout, cluster, serving, snapshot).await?,
    );
    set_pending(layout, &cluster_id, &entries)
}
