//! What the controllers ask of a volume's [image](crate::storage::sized), and what its agent
//! reports.

use serde::{Deserialize, Serialize};

use crate::lineage::Lineage;
use crate::reader::Reader;
use crate::storage::sized::Shape;

/// On a volume, until its agent has created it: its [`Source`].
pub const SOURCE: &str = keelson_objects::keys::SOURCE;
/// On a volume: the capacity to grow to, in bytes. The volume's spec follows when the agent has
/// reported it.
pub const GROW_TO: &str = "keelson.dev/grow-to";
/// On a volume: an [`Operation`].
pub const OPERATION: &str = "keelson.dev/operation";
/// On a volume: its [`Report`]. This is the only annotation of this module that a node may write.
pub const REPORT: &str = "keelson.dev/image-report";
/// The annotations that must not pass to a copy of the volume.
pub const ANNOTATIONS: [&str; 4] = [SOURCE, GROW_TO, OPERATION, REPORT];

/// The data source of a new volume. The source is on the same node, and has the same `volumeMode`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// The ID in a [snapshot's handle](crate::storage::snapshots::parse_handle).
    Snapshot(String),
    /// The name of a PersistentVolume.
    Volume(String),
}

/// An operation on a volume's image, for which the volume's pods must end.
///
/// During an operation the scheduler holds the volume's new pods back, the controller evicts the
/// running ones, and the agent mounts the volume for no pod. When no pod is left, the agent acts
/// and reports an [`Outcome`]. The controller then removes the annotation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Operation {
    /// Identifies the operation, so that the agent does not repeat the last rollback if restored
    /// objects ask for it again.
    pub id: String,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Replaces the image by a copy of the snapshot with this ID.
    RollBack { snapshot: String },
    /// Copies a directory into an image of this capacity. The write that removes the annotation
    /// commits that, by giving the volume its new path, `fsType`, capacity and class. Only then
    /// does the agent give the directory up.
    Convert { class: String, capacity: u64 },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The last [`GROW_TO`] that the volume has reached.
    pub grown: Option<u64>,
    pub outcome: Option<Outcome>,
    /// The lineage with which the last rollback has left the node's copy, and the generation of
    /// that copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<(Lineage, u64)>,
    /// A fault of the node's copy, with the generation of that copy. The agent reports it only for
    /// a volume with a standby.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<(Fault, u64)>,
    /// The container images of the volume's pods, which its standby pulls ahead.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub container_images: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Fault {
    Missing,
    /// The disk has shut down, or the image is so damaged that it does not mount.
    DiskFailed,
}

/// Returns the shape of a restored image. The files of a volume that was full need a little more
/// when they are written in another order.
pub fn with_slack(shape: Shape) -> Shape {
    Shape {
        capacity: shape.capacity + shape.capacity / 64,
        ..shape
    }
}

/// How the operation with this ID has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    pub id: String,
    pub failure: Option<String>,
}

/// All that a volume's annotations say about its image.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub source: Option<Source>,
    pub grow_to: Option<u64>,
    pub operation: Option<Operation>,
    pub report: Report,
}

impl State {
    pub(crate) fn read(reader: &mut Reader<'_>) -> State {
        State {
            source: reader.json(SOURCE),
            grow_to: reader.json(GROW_TO),
            operation: reader.json(OPERATION),
            report: reader.json(REPORT).unwrap_or_default(),
        }
    }

    /// Returns how the present operation has ended, if it has.
    pub fn outcome(&self) -> Option<&Outcome> {
        let id = &self.operation.as_ref()?.id;
        self.report
            .outcome
            .as_ref()
            .filter(|outcome| outcome.id == *id)
    }
}
