//! The arguments and the results of the jobs that a restore consists of.

use serde::{Deserialize, Serialize};

use crate::lineage::Lineage;

const BLOCK_BYTES: u64 = 4096;
/// An inode of XFS takes 512 bytes, and the rest is for the entry in its directory.
const INODE_BYTES: u64 = 640;
const MAX_LISTED_PATHS: usize = 10_000;

/// An amount of disk space and inodes: what a volume's files take, or what a disk has free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Size {
    pub bytes: u64,
    pub inodes: u64,
}

impl Size {
    /// Returns the size of one file that stores so many bytes.
    pub fn of_file(bytes: u64) -> Size {
        Size {
            bytes: bytes
                .div_ceil(BLOCK_BYTES)
                .saturating_mul(BLOCK_BYTES)
                .saturating_add(INODE_BYTES),
            inodes: 1,
        }
    }

    pub fn plus(self, other: Size) -> Size {
        Size {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }

    pub fn fits(self, room: Size) -> bool {
        self.bytes <= room.bytes && self.inodes <= room.inodes
    }
}

/// Describes a node's copy of a volume, and the space that the node has for a restore.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Inspection {
    pub has_copy: bool,
    pub lineage: Option<Lineage>,
    /// Why the copy is of no use to a pod.
    pub fault: Option<String>,
    /// The space for a restore, or `None` if the node does not report it or an interrupted restore
    /// has used some of it already.
    pub room: Option<Size>,
}

/// How far a restore may fill a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Fill {
    /// The restore stays below the disk usage at which the node erases deleted claims and scheduled
    /// snapshots.
    #[default]
    BelowErasure,
    /// The restore only stays below the disk usage at which the node evicts pods.
    BelowEviction,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoreOptions {
    /// The record of the new copy. Extracted files get none.
    pub lineage: Option<Lineage>,
    /// If true, an existing copy with the same name is set aside.
    pub displaces: bool,
    /// If true, damaged files are left out and do not end the restore.
    pub skips_damage: bool,
    pub fill: Fill,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Restored {
    /// False if the name existed already, so that nothing was restored.
    pub is_new: bool,
    /// The IDs under which the displaced copies are retired.
    pub set_aside: Vec<String>,
    pub damage: Damage,
}

/// What reading all of a snapshot has shown.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    pub size: Size,
    pub damage: Damage,
}

/// The files and directories that cannot be read from a repository.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Damage {
    pub count: usize,
    listed: Vec<String>,
}

impl Damage {
    pub fn note(&mut self, line: String) {
        self.count += 1;
        self.listed
            .extend((self.count <= MAX_LISTED_PATHS).then_some(line));
    }

    /// Returns a line for each path, with its cause.
    pub fn lines(&self) -> Vec<String> {
        let unlisted = self.count.saturating_sub(self.listed.len());
        self.listed
            .iter()
            .cloned()
            .chain((unlisted > 0).then(|| format!("and {unlisted} more")))
            .collect()
    }
}
