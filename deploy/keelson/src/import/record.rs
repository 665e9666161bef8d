//! How far the import of this machine has come, and what going back needs to know.

use std::path::PathBuf;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

use super::directories::Volume;
use super::old::Old;
use super::survey::Check;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The old cluster runs, and settings, keys and images are being copied.
    #[default]
    Preparing,
    /// The old cluster is read-only, its objects are in a file, and its unit cannot start.
    Stopping,
    /// No old container runs. The volumes are being moved, and the objects stored.
    Stopped,
    /// All objects are stored.
    Running,
    Returning,
    Confirmed,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    pub phase: Phase,
    /// The Unix time at which the import began. It names what going back sets aside.
    pub id: i64,
    /// The old cluster on this machine. It is `None` on a new machine.
    pub old: Option<Old>,
    pub node: String,
    /// On a machine that follows: the first server, as `HOST:PORT`.
    pub server: Option<String>,
    /// The volumes whose directories move on this machine.
    pub volumes: Vec<Volume>,
    /// Further arguments for the `keelson up` or `join` that makes the cluster here.
    pub arguments: Vec<String>,
    /// The nodes that an import of 0.7.0 has cordoned in the old cluster.
    pub cordoned: Vec<String>,
    /// What worked in the old cluster, until it has been seen to work in the new one.
    #[serde(default)]
    pub checks: Vec<Check>,
    /// On a new machine: the volumes that the user copies, each with the address of its old
    /// machine.
    pub transfers: Vec<(String, Volume)>,
}

/// Returns the directory of the files that old flags name. While it exists, the old unit does not
/// start.
pub fn directory(layout: &Layout) -> PathBuf {
    layout.configuration().join("imported")
}

/// Backups leave this file out. A restored copy of it would lead to the volumes of the original.
fn file(layout: &Layout) -> PathBuf {
    layout.configuration().join("import.json")
}

impl Record {
    pub fn load(layout: &Layout) -> Result<Option<Self>> {
        let file = file(layout);
        if !files::exists(&file)? {
            return Ok(None);
        }
        serde_json::from_str(&files::text(&file)?)
            .map_err(|error| Error::tried(format!("read {}", file.display()), error))
    }

    /// Enters a phase durably.
    pub fn enter(&mut self, layout: &Layout, phase: Phase) -> Result<()> {
        self.phase = phase;
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| Error::tried("write the import's record", error))?;
        files::write(&file(layout), &text, 0o600)
    }
}
