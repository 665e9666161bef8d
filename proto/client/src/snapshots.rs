//! The kinds of `snapshot.storage.k8s.io/v1`, with the fields that Keelson uses. Change them by
//! patches only.

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{ClusterResourceScope, Metadata, NamespaceResourceScope, Resource};
use keelson_volumes::storage::snapshots::parse_handle;
use serde::{Deserialize, Serialize};

use crate::declare::{is_default, kind, structs};

structs! {
    VolumeSnapshot { api_version: String, kind: String, metadata: ObjectMeta, spec: SnapshotSpec, status: SnapshotStatus }
    SnapshotSpec { source: SnapshotSource, volume_snapshot_class_name: Option<String> }
    SnapshotSource { persistent_volume_claim_name: Option<String>, volume_snapshot_content_name: Option<String> }
    SnapshotStatus {
        bound_volume_snapshot_content_name: Option<String>,
        creation_time: Option<Time>,
        ready_to_use: Option<bool>,
        restore_size: Option<Quantity>,
        error: Option<SnapshotError>
    }
    SnapshotError { message: String, time: Option<Time> }

    VolumeSnapshotContent { api_version: String, kind: String, metadata: ObjectMeta, spec: ContentSpec, status: ContentStatus }
    ContentSpec {
        driver: String,
        deletion_policy: String,
        source: ContentSource,
        source_volume_mode: Option<String>,
        volume_snapshot_class_name: Option<String>,
        volume_snapshot_ref: ObjectReference
    }
    ContentSource { volume_handle: Option<String>, snapshot_handle: Option<String> }
    // The time is in nanoseconds since the epoch, and the size in bytes.
    ContentStatus {
        snapshot_handle: Option<String>,
        creation_time: Option<i64>,
        ready_to_use: Option<bool>,
        restore_size: Option<u64>,
        error: Option<SnapshotError>
    }

    VolumeSnapshotClass { api_version: String, kind: String, metadata: ObjectMeta, driver: String, deletion_policy: String }
}

kind!(
    VolumeSnapshot,
    "snapshot.storage.k8s.io",
    "volumesnapshots",
    NamespaceResourceScope
);
kind!(
    VolumeSnapshotContent,
    "snapshot.storage.k8s.io",
    "volumesnapshotcontents",
    ClusterResourceScope
);
kind!(
    VolumeSnapshotClass,
    "snapshot.storage.k8s.io",
    "volumesnapshotclasses",
    ClusterResourceScope
);

impl VolumeSnapshotContent {
    /// Returns the name under which its node keeps the data. The status plays no part, since the
    /// node writes that.
    pub fn id(&self) -> Option<&str> {
        match &self.spec.source.snapshot_handle {
            Some(handle) => Some(parse_handle(handle)?.1),
            None => self.metadata.name.as_deref(),
        }
    }
}
