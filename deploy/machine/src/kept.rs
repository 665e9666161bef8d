//! Where a machine keeps its binaries from before an upgrade, and whether they can still read its
//! data.
//!
//! `keelson upgrade` writes these files, and the jobs of a rollout read them too.

use std::path::{Path, PathBuf};
use std::process::Command;

use keelson_terminal::{Error, Result};

use crate::cluster::{Cluster, Layout};

/// This file in `previous` says that an upgrade has begun and not ended well, so the running
/// binaries are no fallback.
pub const UNDER_WAY: &str = "under-way";
pub const RETURNED: &str = "returned";
pub const FORMATS: &str = "formats";
pub const BACKUP: &str = "cluster.backup";

pub fn programs(layout: &Layout) -> PathBuf {
    layout.state().join("programs")
}

pub fn path_of(layout: &Layout, name: &str) -> PathBuf {
    programs(layout).join(name)
}

pub fn previous(layout: &Layout, file: &str) -> PathBuf {
    path_of(layout, "previous").join(file)
}

/// Returns the path of the backup from before the last upgrade. It may not exist.
pub fn backup(layout: &Layout) -> PathBuf {
    previous(layout, BACKUP)
}

/// Returns the link to a binary with which the machine last came up well. It may not exist.
pub fn last_good(layout: &Layout, name: &str) -> PathBuf {
    path_of(layout, "current").join(name)
}

/// Returns the previous `keelson`, if the machine has gone back to it.
pub fn returned_to(layout: &Layout) -> Option<PathBuf> {
    previous(layout, RETURNED)
        .exists()
        .then(|| previous(layout, "keelson"))
}

/// Describes the formats of the configuration and the store. A release raises a format with its
/// first write that an earlier release could not read.
pub fn formats(layout: &Layout, cluster: &Cluster) -> String {
    let of = |file: &Path| {
        serde_json::from_slice::<serde_json::Value>(&std::fs::read(file).ok()?).ok()?["format"]
            .as_u64()
    };
    let store = cluster
        .member_names()
        .iter()
        .filter_map(|name| of(&layout.store(name).join("member.json")))
        .max();
    format!(
        "configuration {}, store {}",
        cluster.format,
        store.unwrap_or(0)
    )
}

/// Returns true if a `keelson` binary, which may be of an earlier release, takes these arguments.
pub fn knows(keelson: &Path, arguments: &[&str]) -> bool {
    Command::new(keelson)
        .args(arguments)
        .arg("--help")
        .output()
        .is_ok_and(|output| output.status.success())
}

/// Returns true if the agent of that `keelson`'s release keeps a filter of strangers, which came
/// together with this command.
pub fn filters_strangers(keelson: &Path) -> bool {
    knows(keelson, &["fleet", "defaults"])
}

/// Fails if a stored format has been raised since the formats were `then`.
pub fn require_formats(layout: &Layout, cluster: &Cluster, then: &str) -> Result<()> {
    let now = formats(layout, cluster);
    let obstacle = format!(
        "the old binaries cannot read what is stored: its formats were {then} and are {now}"
    );
    let [store_now, store_then] = [&now, then].map(|formats| formats.rsplit(", ").next());
    // The cluster encrypts its network by itself, which raises the configuration's format to one
    // that earlier releases may know.
    let knows_network = || {
        cluster.networking.is_encrypted()
            && knows(&previous(layout, "keelson"), &["up", "--encrypt-network"])
    };
    if now == then || store_now == store_then && knows_network() {
        Ok(())
    } else {
        Err(only_by_restore(layout, &obstacle))
    }
}

pub fn only_by_restore(layout: &Layout, obstacle: &str) -> Error {
    let backup = backup(layout);
    Error::new(obstacle).hint(format!(
        "install the old version and restore {}; what was written since is lost",
        backup.display()
    ))
}
