//! The protocol between `keelson` and a *copier*.
//!
//! A copier is the `nodeagent` binary, started for one [`Job`] on restic repositories. It has no
//! access to the backups' directory or bucket: it sends a [`Request`] for each file, and `keelson`
//! decides. So a node never holds S3 credentials or the passphrase, and reaches only the
//! repositories of the volumes that it is asked about. A directory on a server works for all nodes
//! in the same way.
//!
//! `keelson` sends the job. The copier then sends [`Message`]s, and waits for a [`Response`] to
//! each request.

pub mod frame;
mod paths;
mod restores;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use jiff::Timestamp;
pub use paths::{AWAITED, COPIES_PATHS, Occupancy, PathInspection};
pub use restores::{Damage, Fill, Inspection, RestoreOptions, Restored, Size, Survey};
use serde::{Deserialize, Serialize};

use crate::lineage::Lineage;
use crate::storage::sized::Shape;

/// The first argument of `nodeagent` that makes it a copier. The second is the folder that has the
/// volumes.
pub const ARGUMENT: &str = "copy-volumes";
/// The one directory at the top of a snapshot. It carries the owner and the mode of the volume
/// itself.
pub const TOP: &str = "volume";
/// The subdirectory of the volume folder that holds unfinished restores.
pub const UNFINISHED: &str = ".restoring";
/// The directory, in the folder and in the pool of images, that has the retired copies.
pub const RETIRED: &str = ".retired";
/// The directories in a pool that have the snapshots, and the copies of other nodes' volumes.
pub const SNAPSHOTS: &str = ".snapshots";
pub const STANDBYS: &str = ".standby";

/// The 64 bytes of a repository's master key, in hex.
#[derive(Clone, Serialize, Deserialize)]
pub struct Key(pub String);

#[derive(Serialize, Deserialize)]
pub enum Job {
    /// Creates the repository, or makes its index agree with its packs. Returns false if it is too
    /// damaged to be opened.
    Prepare { key: Key, password: String },
    /// Copies volumes as of one instant, each into the repository of its position. Returns a
    /// [`Copied`] for each.
    BackUp {
        volumes: Vec<Source>,
        max_pause: Duration,
    },
    /// Returns whether the folder has this volume, or with `inspect` an [`Inspection`].
    Has { name: String, inspect: Option<Fill> },
    /// Returns the node to which a volume has moved since it had this generation, if it has.
    MovedTo {
        name: String,
        uid: String,
        generation: u64,
    },
    /// Makes `path` of a snapshot appear whole as `name` in the folder. With `image`, it becomes a
    /// volume of the class `sized`. Returns [`Restored`], or without `options` only whether it is
    /// new.
    Restore {
        key: Key,
        snapshot: String,
        path: String,
        name: String,
        image: Option<Shape>,
        options: Option<RestoreOptions>,
    },
    /// Returns a [`PathInspection`] of a hand-made volume's path. Fails if the path is not safe to
    /// copy.
    InspectPath { path: String },
    /// Restores a snapshot at the path of the hand-made volume with this UID, unless the path has
    /// data. Returns [`Restored`].
    RestorePath {
        key: Key,
        snapshot: String,
        path: String,
        uid: String,
        skips_damage: bool,
    },
    /// Lets pods have the hand-made volume with this UID as it is. See [`AWAITED`].
    ReleasePath { uid: String },
    /// Reads all that a restore of `path` would read. Returns a [`Survey`].
    Verify {
        key: Key,
        snapshot: String,
        path: String,
    },
    /// Deletes the snapshots that have none of these tags, and their data. Returns how many remain.
    Prune {
        key: Key,
        kept_tags: BTreeSet<String>,
        may_repack: bool,
    },
    /// Retires the leftover with this ID, if the node still has it.
    RetireLeftover { id: String },
    /// Makes the retired copy with this ID the volume of this name.
    Recover { id: String, name: String },
    /// Erases the retired copy with this ID, because a person has said so.
    Erase { id: String },
}

#[derive(Serialize, Deserialize)]
pub struct Source {
    pub name: String,
    /// The path in the PersistentVolume, if the volume is hand-made.
    pub path: Option<String>,
    pub key: Key,
    pub tag: String,
}

/// One volume's snapshot. Backups store this.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Copied {
    pub snapshot: String,
    pub time: Timestamp,
    pub consistency: Consistency,
    pub files: u64,
    pub bytes: u64,
    /// The bytes by which this snapshot has grown the repository.
    pub added_bytes: u64,
    /// What makes the backup partial, such as files that could not be read.
    pub flaws: Vec<String>,
    /// An upper bound of the space that the restored files take; holes and hard links reduce it.
    /// Earlier releases did not record it.
    pub size: Option<Size>,
    pub lineage: Option<Lineage>,
}

impl Copied {
    pub fn lineage(&self) -> Lineage {
        self.lineage
            .clone()
            .unwrap_or_else(|| Lineage::unrecorded(self.time))
    }

    pub fn is_of_one_instant(&self) -> bool {
        matches!(
            self.consistency,
            Consistency::Unchanged | Consistency::Paused { .. }
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Consistency {
    /// The snapshot is of one point in time, because nothing changed during the copy.
    Unchanged,
    /// The snapshot is of one point in time, for which the pods were paused.
    Paused { milliseconds: u64 },
    /// The volume changed during the copy, which was taken between the pod's backup hooks.
    Hooks,
    /// The volume changed during the copy, and no hooks ran.
    Live,
}

#[derive(Serialize, Deserialize)]
pub enum Message {
    Request {
        repository: usize,
        request: Request,
    },
    /// The bytes of the volumes that were read or written so far. It is sent only while the work
    /// advances.
    Progress(u64),
    Done(Result<serde_json::Value, String>),
}

/// An operation on the repository's files. The content of a file travels as the payload of a frame.
#[derive(Serialize, Deserialize)]
pub enum Request {
    List(Kind),
    /// Reads a file, or a range of it. The range may reach beyond the end of the file.
    Read(File, Option<Range<u64>>),
    Write(File),
    Remove(File),
}

/// For [`Request::List`], the IDs and sizes of the files. A request that fails gets no response,
/// and ends the job.
pub type Response = Vec<(String, u64)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Snapshot,
    Index,
    Pack,
    Key,
    Config,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct File {
    pub kind: Kind,
    /// The SHA-256 of the file's content, in hex. The ID of the config file is ignored.
    pub id: String,
}
