//! Assigns each VolumeSnapshotContent to the agent that has its data, and removes the finalizers of
//! deleted contents. Nothing here does I/O.

use keelson_client::local_volumes::node_of;
use keelson_client::snapshots::VolumeSnapshotContent;
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::storage::snapshots::{FINALIZER, GIVEN_UP, SCHEDULED, parse_handle};
use serde_json::json;

use super::view::{View, finalizers, has_finalizer, is_scheduled};
use crate::objects::meta;
use crate::volumes::writes::{Verb, Write};

/// The finalizer that upstream's controller adds to every content, and leaves to the driver to
/// remove.
pub const UPSTREAM_FINALIZER: &str =
    "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";

pub fn plan(view: &View) -> Vec<Write> {
    let next_write = |content: &VolumeSnapshotContent| match content.metadata.deletion_timestamp {
        Some(_) => finalize(view, content),
        None => assign(view, content)
            .or_else(|| unschedule(view, content))
            .or_else(|| report_lost_node(view, content)),
    };
    view.contents
        .values()
        .filter_map(|content| next_write(content))
        .collect()
}

fn finalize(view: &View, content: &VolumeSnapshotContent) -> Option<Write> {
    let metadata = &content.metadata;
    let has_agent = meta::label(metadata, NODE).is_some_and(|node| view.nodes.contains_key(node));
    let next = [FINALIZER, UPSTREAM_FINALIZER]
        .into_iter()
        .find(|finalizer| has_finalizer(metadata, finalizer))?;
    (next != FINALIZER || !has_agent).then(|| {
        Write::patch(
            content,
            json!({"metadata": {"finalizers": finalizers(metadata, next, false)}}),
        )
    })
}

/// Marks a content as not ready when its Node is gone, since no agent is left to do that. If the
/// node joins again with the data, its agent makes the content ready.
fn report_lost_node(view: &View, content: &VolumeSnapshotContent) -> Option<Write> {
    let node = meta::label(&content.metadata, NODE)?;
    (content.status.ready_to_use == Some(true) && !view.nodes.contains_key(node)).then(|| {
        let error =
            json!({"message": format!("its data was on the node {node}, which is gone"), "time": meta::time(view.now)});
        Write::new(content, Verb::Status(json!({"readyToUse": false, "error": error})))
    })
}

fn assign(view: &View, content: &VolumeSnapshotContent) -> Option<Write> {
    let VolumeSnapshotContent {
        metadata,
        spec,
        status,
        ..
    } = content;
    let node = match spec.source.snapshot_handle.as_deref().map(parse_handle) {
        Some(Some((node, _))) => node,
        Some(None) => {
            let error = json!({"message": "the snapshotHandle must have the form NODE/ID", "time": meta::time(view.now)});
            return status
                .error
                .is_none()
                .then(|| Write::new(content, Verb::Status(json!({"error": error}))));
        }
        // A snapshot that has been taken stays on its node when the volume moves.
        None if status.snapshot_handle.is_some() => return None,
        None => node_of(view.volumes.get(spec.source.volume_handle.as_ref()?)?)?,
    };
    (meta::label(metadata, NODE) != Some(node) || !has_finalizer(metadata, FINALIZER)).then(|| {
        let metadata =
            json!({"labels": {NODE: node}, "finalizers": finalizers(metadata, FINALIZER, true)});
        Write::patch(content, json!({"metadata": metadata}))
    })
}

/// Removes the label of a scheduled content when a user has removed it from the snapshot, to keep
/// that for good. The agent goes by the content's label.
fn unschedule(view: &View, content: &VolumeSnapshotContent) -> Option<Write> {
    let snapshot = view
        .snapshots
        .get(content.spec.volume_snapshot_ref.name.as_ref()?)?;
    (is_scheduled(&content.metadata) && !is_scheduled(&snapshot.metadata)).then(|| {
        Write::patch(
            content,
            json!({"metadata": {"labels": {SCHEDULED: null}, "annotations": {GIVEN_UP: null}}}),
        )
    })
}
