//! Volumes of the class `sized`, each of which is an image file on its node.
//!
//! The class has a provisioner of its own, so that controllers of an earlier release give its
//! claims no plain directory. Its PersistentVolumes are [local ones](super::directories) in all but
//! their path, so they are kept, moved and backed up alike. That path exists only while the image
//! is mounted, and so no agent of any release takes an unmounted image for an empty volume.

use std::collections::BTreeMap;

use keelson_objects::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{PROVISIONED_BY, directories};

/// The provisioner of the class, and the driver of its snapshots.
pub const PROVISIONER: &str = "keelson.dev/sized";
pub const CLASS: &str = "sized";
/// The `fsType` of a volume that is not a block device.
pub const FILE_SYSTEM: &str = "xfs";

/// On a node: its [`Room`].
pub const ROOM: &str = "keelson.dev/sized-room";
/// On a claim with a data source: the node that has the source. The scheduler lets the claim's pods
/// wait until the controller sets it.
pub const SOURCE_NODE: &str = "keelson.dev/source-node";
/// On a claim: the name of the VolumeSnapshot to roll back to. The controller removes it when the
/// rollback has ended.
pub const ROLL_BACK_TO: &str = "keelson.dev/roll-back-to";
/// On a claim: why its last rollback or conversion has failed.
pub const OPERATION_FAILURE: &str = "keelson.dev/operation-failure";

const MIB: u64 = 1 << 20;
/// The smallest capacity of a file system. It results in an image of 300 MiB, which is XFS's
/// minimum.
const MIN_FILE_SYSTEM_CAPACITY: u64 = 208 * MIB;
/// A capacity that no node has. Larger requests are clamped to it, so that sums do not overflow.
const MAX_CAPACITY: u64 = 1 << 52;

/// A volume's `volumeMode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    Filesystem,
    Block,
}

impl Mode {
    pub fn parse(volume_mode: Option<&str>) -> Mode {
        if volume_mode == Some("Block") {
            Mode::Block
        } else {
            Mode::Filesystem
        }
    }

    /// Returns the capacity that a request for so many bytes gets.
    pub fn capacity_for(self, request: u64) -> u64 {
        let least = if self == Mode::Block {
            MIB
        } else {
            MIN_FILE_SYSTEM_CAPACITY
        };
        request.clamp(least, MAX_CAPACITY).next_multiple_of(MIB)
    }

    /// Returns the length of the image for a request or a capacity. XFS takes 64 MiB for its log,
    /// and reserves up to 32.
    pub fn image_bytes(self, request: u64) -> u64 {
        let capacity = self.capacity_for(request);
        match self {
            Mode::Block => capacity,
            Mode::Filesystem => (capacity + capacity / 256 + 96 * MIB).next_multiple_of(MIB),
        }
    }
}

/// The mode and the capacity of a volume, which is all that is needed to create its image.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Shape {
    pub mode: Mode,
    pub capacity: u64,
}

impl Shape {
    pub fn image_bytes(self) -> u64 {
        self.mode.image_bytes(self.capacity)
    }
}

/// How much space a node has for images, or why it can keep none.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Room {
    /// The [`Mode::image_bytes`] that all of the node's volumes may have together, including those
    /// that exist or are arriving. A new volume does not change the number, so the scheduler need
    /// not wait for a report. Volumes that are only [kept](super::kept) give way to new ones.
    Bytes(u64),
    /// The host lacks a prerequisite. The text names it, and says how to get it.
    Unusable(String),
}

impl Room {
    /// Reads [`ROOM`] from a node's annotations. Agents of earlier releases do not set it.
    pub fn of(annotations: &Option<BTreeMap<String, String>>) -> Option<Room> {
        serde_json::from_str(annotations.as_ref()?.get(ROOM)?).ok()
    }
}

/// Returns the mode of a PersistentVolume with these values if it is an image. `fsType` and
/// `volumeMode` are immutable, so they can be trusted.
pub fn image_mode(
    provisioned_by: Option<&str>,
    fs_type: Option<&str>,
    volume_mode: Option<&str>,
) -> Option<Mode> {
    let mode = Mode::parse(volume_mode);
    (provisioned_by == Some(directories::PROVISIONER)
        && (mode == Mode::Block || fs_type == Some(FILE_SYSTEM)))
    .then_some(mode)
}

pub fn is_image(volume: &Value) -> bool {
    let spec = &volume["spec"];
    image_mode(
        meta::annotation(volume, PROVISIONED_BY),
        spec["local"]["fsType"].as_str(),
        spec["volumeMode"].as_str(),
    )
    .is_some()
}

/// The subdirectory of a node's volume directory that holds all volumes of this class.
pub const DIRECTORY: &str = ".sized";
/// The directory in [`DIRECTORY`] that has a mount point for each volume.
pub const MOUNTS: &str = "mounts";

/// Returns the path at which pods find a volume, from its node's folder of volumes. It is a
/// directory, or a block device.
pub fn relative_path(volume: &str) -> String {
    format!("{DIRECTORY}/{MOUNTS}/{volume}/volume")
}
