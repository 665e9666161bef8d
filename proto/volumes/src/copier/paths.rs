//! The types of the jobs for hand-made volumes: `local` and hostPath PersistentVolumes that Keelson
//! has not provisioned.
//!
//! Such a volume is known by the path in its PersistentVolume, and its directory is the user's.

use serde::{Deserialize, Serialize};

use crate::copier::Size;
use crate::lineage::Lineage;

/// The annotation of a Node whose agent copies and restores hand-made volumes.
pub const COPIES_PATHS: &str = "keelson.dev/copies-paths";
/// The subdirectory of the volume folder that has an empty file for each hand-made volume that
/// waits for its restore. The file's name is the UID of the PersistentVolume. No pod gets the
/// volume meanwhile, so that none begins with an empty directory.
pub const AWAITED: &str = ".awaited";

/// What a node has at the path of a hand-made volume.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Occupancy {
    Missing,
    /// The directory has at most an empty `lost+found`.
    Empty,
    /// A restore has begun to fill the directory.
    Unfinished,
    Occupied,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PathInspection {
    pub occupancy: Occupancy,
    /// The lineage that a backup of the directory would get, if the directory exists.
    pub lineage: Option<Lineage>,
    /// The space for a restore, or `None` if an interrupted restore has used some of it already.
    pub room: Option<Size>,
}
