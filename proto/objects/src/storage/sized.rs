//! Volumes of the class `sized`, each of which is an image file on its node. Internal.
//!
//! The class has a provisioner of its own, so that controllers of an earlier release give its claims no plain directory. Its
//! PersistentVolumes are [local ones](super::directories) in all but their path, so they are kept, moved and backed up alike. That
//! path exists only while the image is mounted, and so no agent of any release takes an unmounted image for an empty volume.
//!
//! The controllers ask by annotations of the volume, and its agent responds with a [`Report`].

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{PROVISIONED_BY, directories};
use crate::meta;

/// The provisioner of the class, and the driver of its snapshots.
pub const PROVISIONER: &str = "keelson.dev/sized";
pub const CLASS: &str = "sized";
/// The `fsType` of a volume that is not a block device.
pub const FILE_SYSTEM: &str = "xfs";

/// On a node: its [`Room`].
pub const ROOM: &str = "keelson.dev/sized-room";
/// On a volume, until its agent has created it: its [`Source`].
pub const SOURCE: &str = "keelson.dev/source";
/// On a volume: the capacity to grow to, in bytes. The volume's spec follows when the agent has reported it.
pub const GROW_TO: &str = "keelson.dev/grow-to";
/// On a volume: an [`Operation`].
pub const OPERATION: &str = "keelson.dev/operation";
/// On a volume: its [`Report`]. It is the only one of these that a node may write.
pub const REPORT: &str = "keelson.dev/image-report";
/// The annotations that must not pass to a copy of the volume.
pub const ANNOTATIONS: [&str; 4] = [SOURCE, GROW_TO, OPERATION, REPORT];
/// On a claim with a data source: the node that has the source. The scheduler lets the claim's pods wait until the controller sets it.
pub const SOURCE_NODE: &str = "keelson.dev/source-node";
/// On a claim: the name of the VolumeSnapshot to roll back to. The controller removes it when the rollback has ended.
pub const ROLL_BACK_TO: &str = "keelson.dev/roll-back-to";
/// On a claim: why its last rollback or conversion has failed.
pub const OPERATION_FAILURE: &str = "keelson.dev/operation-failure";

const MIB: u64 = 1 << 20;
/// XFS needs an image of 300 MiB.
const MIN_FILE_SYSTEM_CAPACITY: u64 = 208 * MIB;
/// No node has this much room. Larger requests count as this, so that sums do not overflow.
const MAX_CAPACITY: u64 = 1 << 52;

/// A volume's `volumeMode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    Filesystem,
    Block,
}

impl Mode {
    pub fn parse(volume_mode: Option<&str>) -> Mode {
        if volume_mode == Some("Block") { Mode::Block } else { Mode::Filesystem }
    }

    /// Returns the capacity that a request for so many bytes gets.
    pub fn capacity_for(self, request: u64) -> u64 {
        let least = if self == Mode::Block { MIB } else { MIN_FILE_SYSTEM_CAPACITY };
        request.clamp(least, MAX_CAPACITY).next_multiple_of(MIB)
    }

    /// Returns the length of the image for a request or a capacity. XFS takes 64 MiB for its log, and reserves up to 32.
    pub fn image_bytes(self, request: u64) -> u64 {
        let capacity = self.capacity_for(request);
        match self {
            Mode::Block => capacity,
            Mode::Filesystem => (capacity + capacity / 256 + 96 * MIB).next_multiple_of(MIB),
        }
    }
}

/// All that is needed to create an image.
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

/// What a node says about its ability to keep images.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Room {
    /// The [`Mode::image_bytes`] that all of the node's volumes may have together, including those that exist or are arriving. A new
    /// volume does not change the number, so the scheduler need not wait for a report. Volumes that are only
    /// [kept](super::kept) give way to new ones.
    Bytes(u64),
    /// The host lacks something. The text says what, and how to get it.
    Unusable(String),
}

/// What a new volume is a copy of. It is on the same node, and has the same mode.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// The ID in a [snapshot's handle](super::snapshots::parse_handle).
    Snapshot(String),
    /// The name of a PersistentVolume.
    Volume(String),
}

/// Work for which a volume's pods must end.
///
/// While a volume has one, the scheduler holds its new pods back, the controller evicts the others, and the agent gives it to none. When
/// no pod is left, the agent acts and reports an [`Outcome`]. The controller then removes the annotation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// The agent does not repeat the last rollback if restored objects ask for it again under the same ID.
    pub id: String,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Replaces the image by a copy of the snapshot with this ID.
    RollBack { snapshot: String },
    /// Copies a directory into an image of this capacity. The write that removes the annotation commits that, by giving the volume its
    /// new path, `fsType`, capacity and class. Only then does the agent give the directory up.
    Convert { class: String, capacity: u64 },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The last [`GROW_TO`] that the volume has reached.
    pub grown: Option<u64>,
    pub outcome: Option<Outcome>,
}

/// How the operation with this ID has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    pub id: String,
    pub failure: Option<String>,
}

/// All that a volume's annotations say about its image. One that cannot be parsed counts as absent.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub source: Option<Source>,
    pub grow_to: Option<u64>,
    pub operation: Option<Operation>,
    pub report: Report,
}

impl State {
    pub fn of(annotations: &Option<BTreeMap<String, String>>) -> State {
        State::read(|key| annotations.as_ref()?.get(key).map(String::as_str))
    }

    pub fn of_value(volume: &Value) -> State {
        State::read(|key| meta::annotation(volume, key))
    }

    fn read<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> State {
        State {
            source: parse(annotation(SOURCE)),
            grow_to: parse(annotation(GROW_TO)),
            operation: parse(annotation(OPERATION)),
            report: parse(annotation(REPORT)).unwrap_or_default(),
        }
    }

    /// Returns how the present operation has ended, if it has.
    pub fn outcome(&self) -> Option<&Outcome> {
        let id = &self.operation.as_ref()?.id;
        self.report.outcome.as_ref().filter(|outcome| outcome.id == *id)
    }
}

impl Room {
    /// Reads a node's annotations. The agents of earlier releases say nothing.
    pub fn of(annotations: &Option<BTreeMap<String, String>>) -> Option<Room> {
        parse(annotations.as_ref()?.get(ROOM).map(String::as_str))
    }
}

pub(super) fn parse<T: DeserializeOwned>(json: Option<&str>) -> Option<T> {
    serde_json::from_str(json?).ok()
}

/// Returns the mode of a PersistentVolume with these values if it is an image. The last two are immutable.
pub fn image_mode(provisioned_by: Option<&str>, fs_type: Option<&str>, volume_mode: Option<&str>) -> Option<Mode> {
    let mode = Mode::parse(volume_mode);
    (provisioned_by == Some(directories::PROVISIONER) && (mode == Mode::Block || fs_type == Some(FILE_SYSTEM)))
        .then_some(mode)
}

pub fn is_image(volume: &Value) -> bool {
    let spec = &volume["spec"];
    image_mode(meta::annotation(volume, PROVISIONED_BY), spec["local"]["fsType"].as_str(), spec["volumeMode"].as_str())
        .is_some()
}

/// The directory in a node's folder of volumes that has all of this class.
pub const DIRECTORY: &str = ".sized";
/// The directory in [`DIRECTORY`] that has a mount point for each volume.
pub const MOUNTS: &str = "mounts";

/// Returns the path at which pods find a volume, from its node's folder of volumes. It is a directory, or a block device.
pub fn relative_path(volume: &str) -> String {
    format!("{DIRECTORY}/{MOUNTS}/{volume}/volume")
}
