//! All that the planners know about one namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::snapshots::{VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent};
use keelson_client::storage::volume_name;
use keelson_volumes::image::Source;
use keelson_volumes::storage::sized::{ROLL_BACK_TO, SOURCE_NODE};
use keelson_volumes::storage::snapshots::{SCHEDULED, TOGETHER};

use crate::objects::meta;
use crate::objects::storage::belongs_to;
use crate::volumes::origins::{DataSource, is_content_of, needs};

/// The maximum number of snapshots of one volume.
pub const MAX_SNAPSHOTS: usize = 256;

/// The objects that concern one namespace, each map by the objects' names.
pub struct View {
    pub snapshots: BTreeMap<String, Arc<VolumeSnapshot>>,
    /// The contents of our driver that name a snapshot in the namespace.
    pub contents: BTreeMap<String, Arc<VolumeSnapshotContent>>,
    pub classes: BTreeMap<String, Arc<VolumeSnapshotClass>>,
    pub claims: BTreeMap<String, Arc<PersistentVolumeClaim>>,
    /// The volumes that have or had a claim in the namespace.
    pub volumes: BTreeMap<String, Arc<PersistentVolume>>,
    pub nodes: BTreeMap<String, Arc<Node>>,
    /// The claims with a schedule that each running pod uses.
    pub claims_by_pod: BTreeMap<String, BTreeSet<String>>,
    pub now: Timestamp,
}

impl View {
    /// Returns the volume that the claim of this name is bound to.
    pub fn volume_of(&self, claim: &str) -> Option<&PersistentVolume> {
        let claim = self.claims.get(claim)?;
        self.volumes
            .get(volume_name(claim)?)
            .map(Arc::as_ref)
            .filter(|volume| belongs_to(volume, claim))
    }

    /// Returns the content that is bound to the snapshot.
    pub fn content_of(&self, snapshot: &VolumeSnapshot) -> Option<&VolumeSnapshotContent> {
        self.contents
            .get(&content_name(snapshot))
            .map(Arc::as_ref)
            .filter(|content| is_content_of(content, snapshot))
    }

    /// Returns true if a volume has yet to copy the snapshot. A claim counts from before its volume
    /// says so.
    pub fn is_in_use(&self, snapshot: &VolumeSnapshot) -> bool {
        let Some(id) = self
            .content_of(snapshot)
            .and_then(VolumeSnapshotContent::id)
        else {
            return false;
        };
        let (name, source) = (
            meta::name(&snapshot.metadata),
            Source::Snapshot(id.to_owned()),
        );
        let awaits = |claim: &Arc<PersistentVolumeClaim>| {
            let restores = DataSource::of(claim) == Some(DataSource::Snapshot(name))
                && meta::annotation(&claim.metadata, SOURCE_NODE).is_some()
                && self.volume_of(meta::name(&claim.metadata)).is_none();
            restores || meta::annotation(&claim.metadata, ROLL_BACK_TO) == Some(name)
        };
        self.claims.values().any(awaits)
            || self.volumes.values().any(|volume| needs(volume, &source))
    }
}

/// Returns the name of a snapshot's content. A new content gets the name that upstream's controller
/// would give it, so that upstream's controller finds it and creates no other.
pub fn content_name(snapshot: &VolumeSnapshot) -> String {
    let named = snapshot.spec.source.volume_snapshot_content_name.clone();
    named.unwrap_or_else(|| format!("snapcontent-{}", meta::uid(&snapshot.metadata)))
}

/// Returns the name of the snapshot's claim, which is empty for a pre-provisioned snapshot.
pub fn claim_name(snapshot: &VolumeSnapshot) -> &str {
    snapshot
        .spec
        .source
        .persistent_volume_claim_name
        .as_deref()
        .unwrap_or_default()
}

pub fn is_scheduled(metadata: &ObjectMeta) -> bool {
    meta::label(metadata, SCHEDULED) == Some("true")
}

/// Returns the names in [`TOGETHER`].
pub fn group_of(metadata: &ObjectMeta) -> BTreeSet<&str> {
    meta::annotation(metadata, TOGETHER)
        .into_iter()
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .collect()
}

/// Returns the annotations for a member of this group.
pub fn together(names: &[String]) -> Option<BTreeMap<String, String>> {
    (names.len() > 1).then(|| [(TOGETHER.to_owned(), names.join(","))].into())
}

pub fn has_finalizer(metadata: &ObjectMeta, finalizer: &str) -> bool {
    metadata
        .finalizers
        .iter()
        .flatten()
        .any(|present| present == finalizer)
}

/// Returns the object's finalizers with or without this one.
pub fn finalizers<'a>(
    metadata: &'a ObjectMeta,
    finalizer: &'a str,
    is_wanted: bool,
) -> Vec<&'a str> {
    let others = metadata
        .finalizers
        .iter()
        .flatten()
        .map(String::as_str)
        .filter(|present| *present != finalizer);
    others.chain(is_wanted.then_some(finalizer)).collect()
}
