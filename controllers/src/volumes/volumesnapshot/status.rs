//! The status of a VolumeSnapshot. Pure.
//!
//! Upstream's snapshot controller, if it runs, writes the status of our snapshots too. It copies
//! the same values from a content, but has its own texts for errors. Those are left in place, or
//! the two controllers would overwrite each other for ever.

use jiff::Timestamp;
use keelson_client::snapshots::{
    SnapshotError, SnapshotStatus, VolumeSnapshot, VolumeSnapshotContent,
};
use serde_json::json;

use crate::framework::patching::difference;
use crate::objects::meta;
use crate::objects::storage::quantity;
use crate::volumes::writes::{Verb, Write};

/// The errors of upstream's controller begin with one of these.
const UPSTREAM_ERRORS: [&str; 2] = ["Failed to ", "VolumeSnapshotContent "];

pub fn copy(snapshot: &VolumeSnapshot, content: &VolumeSnapshotContent) -> Option<Write> {
    let taken = content
        .status
        .creation_time
        .and_then(|time| Timestamp::from_nanosecond(time.into()).ok());
    let status = SnapshotStatus {
        bound_volume_snapshot_content_name: content.metadata.name.clone(),
        creation_time: taken.map(meta::time),
        ready_to_use: Some(content.status.ready_to_use == Some(true)),
        restore_size: content.status.restore_size.map(quantity),
        error: content.status.error.clone(),
    };
    update(snapshot, status)
}

pub fn fail(snapshot: &VolumeSnapshot, message: String, now: Timestamp) -> Option<Write> {
    let error = Some(SnapshotError {
        message,
        time: Some(meta::time(now)),
    });
    update(
        snapshot,
        SnapshotStatus {
            ready_to_use: Some(false),
            error,
            ..snapshot.status.clone()
        },
    )
}

fn update(snapshot: &VolumeSnapshot, wanted: SnapshotStatus) -> Option<Write> {
    let present = &snapshot.status;
    let [old, new] =
        [present, &wanted].map(|status| status.error.as_ref().map(|error| error.message.as_str()));
    let error_stays = old == new
        || old.is_some_and(|old| UPSTREAM_ERRORS.iter().any(|start| old.starts_with(start)));
    if error_stays
        && *present
            == (SnapshotStatus {
                error: present.error.clone(),
                ..wanted.clone()
            })
    {
        return None;
    }
    difference(&json!(present), &json!(wanted))
        .map(|change| Write::new(snapshot, Verb::Status(change)))
}
