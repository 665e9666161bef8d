//! Snapshots of [sized](super::sized) volumes.
//!
//! The controller does what upstream's snapshot controller does: it gives a VolumeSnapshot a
//! VolumeSnapshotContent, and copies the status back. The agent does what a CSI driver's sidecar
//! does, for the contents that have its node's [label](super::directories::NODE): it takes the
//! snapshot and writes the content's status. When the content is deleted, it removes the data if
//! the policy says so, and then the [`FINALIZER`]. A content's `volumeHandle` is the name of the
//! PersistentVolume.

pub const GROUP: &str = "snapshot.storage.k8s.io";
pub const FINALIZER: &str = "keelson.dev/snapshot";
/// The names of the objects whose snapshots are to be of one point in time, separated by commas:
/// VolumeSnapshots on a VolumeSnapshot, and contents on a content. No snapshot is taken until all
/// of them exist.
pub const TOGETHER: &str = "keelson.dev/together";
/// The maximum number of names in [`TOGETHER`].
pub const MAX_TOGETHER: usize = 32;
/// A label, with `true`, of a snapshot and a content that a schedule has created. A node that is
/// short of space deletes such snapshots.
pub const SCHEDULED: &str = "keelson.dev/scheduled";
/// With `true` on a scheduled content, its agent asks the controller to delete the snapshot.
pub const GIVEN_UP: &str = "keelson.dev/given-up";
/// On a claim: the time between its scheduled snapshots.
pub const EVERY: &str = "keelson.dev/snapshot-every";
/// On a claim: how many of its scheduled snapshots stay.
pub const KEEP: &str = "keelson.dev/snapshot-keep";

/// Returns a `snapshotHandle`. The ID is the name of the content for which the snapshot was taken.
pub fn handle(node: &str, id: &str) -> String {
    format!("{node}/{id}")
}

/// Splits a `snapshotHandle` into the node and the ID.
pub fn parse_handle(handle: &str) -> Option<(&str, &str)> {
    handle.split_once('/')
}
