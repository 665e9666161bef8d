//! The kinds of `snapshot.storage.k8s.io/v1`, with the fields that Keelson uses. Change them by patches only. Internal to Keelson.

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{ClusterResourceScope, Metadata, NamespaceResourceScope, Resource};
use keelson_objects::storage::snapshots::{GROUP, parse_handle};
use serde::{Deserialize, Serialize};

/// Declares structs that leave out the fields that have their default value.
macro_rules! structs {
    ($($name:ident { $($field:ident: $type:ty),* })*) => {$(
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $name {
            $(#[serde(skip_serializing_if = "is_default")] pub $field: $type),*
        }
    )*};
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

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

macro_rules! kind {
    ($kind:ident, $plural:literal, $scope:ty) => {
        impl $kind {
            /// Returns an object with only its type and this metadata.
            pub fn new(metadata: ObjectMeta) -> $kind {
                $kind {
                    api_version: Self::API_VERSION.to_owned(),
                    kind: Self::KIND.to_owned(),
                    metadata,
                    ..$kind::default()
                }
            }
        }

        impl Resource for $kind {
            const API_VERSION: &'static str = "snapshot.storage.k8s.io/v1";
            const GROUP: &'static str = GROUP;
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = $scope;
        }

        impl Metadata for $kind {
            type Ty = ObjectMeta;

            fn metadata(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

kind!(VolumeSnapshot, "volumesnapshots", NamespaceResourceScope);
kind!(VolumeSnapshotContent, "volumesnapshotcontents", ClusterResourceScope);
kind!(VolumeSnapshotClass, "volumesnapshotclasses", ClusterResourceScope);

impl VolumeSnapshotContent {
    /// Returns the name under which its node keeps the data. The status plays no part, since the node writes that.
    pub fn id(&self) -> Option<&str> {
        match &self.spec.source.snapshot_handle {
            Some(handle) => Some(parse_handle(handle)?.1),
            None => self.metadata.name.as_deref(),
        }
    }
}
