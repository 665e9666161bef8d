//! The VolumeSnapshot under which an old primary's data is kept. It is pre-provisioned, and becomes
//! ready when that node returns.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::local_volumes::{node_of, shape};
use keelson_client::reference;
use keelson_client::snapshots::{
    ContentSource, ContentSpec, VolumeSnapshot, VolumeSnapshotContent,
};
use keelson_client::storage::claim_of;
use keelson_volumes::standby::{SET_ASIDE, SetAside, Superseded};
use keelson_volumes::storage::directories::NODE;
use keelson_volumes::storage::sized::PROVISIONER;
use keelson_volumes::storage::snapshots::{FINALIZER, handle};
use serde_json::json;

use crate::objects::meta;

pub fn snapshot_name(volume: &PersistentVolume, generation: u64) -> String {
    let claim = format!(
        "{:.200}",
        claim_of(volume)
            .and_then(|claim| claim.name.as_deref())
            .unwrap_or("volume")
    );
    let time = Timestamp::from_microsecond(generation.cast_signed()).unwrap_or_default();
    format!(
        "{}-set-aside-{}",
        claim.trim_end_matches('.'),
        time.strftime("%Y%m%d-%H%M%S")
    )
}

/// Returns the VolumeSnapshotContent and the VolumeSnapshot for an old primary's image, or `None`
/// if the volume is no image or has never had a claim.
pub fn objects(
    volume: &PersistentVolume,
    old: &Superseded,
) -> Option<(VolumeSnapshotContent, VolumeSnapshot)> {
    let (shape, uid, generation) = (
        shape(volume)?,
        meta::uid(&volume.metadata).to_owned(),
        old.generation,
    );
    let id = format!("set-aside-{uid}-{generation}");
    let mut snapshot = VolumeSnapshot::new(ObjectMeta {
        name: Some(snapshot_name(volume, generation)),
        namespace: claim_of(volume)?.namespace.clone(),
        labels: Some([(SET_ASIDE.to_owned(), "true".to_owned())].into()),
        ..ObjectMeta::default()
    });
    snapshot.spec.source.volume_snapshot_content_name = Some(id.clone());
    let spec = ContentSpec {
        driver: PROVISIONER.to_owned(),
        deletion_policy: "Delete".to_owned(),
        source: ContentSource {
            volume_handle: None,
            snapshot_handle: Some(handle(&old.node, &id)),
        },
        source_volume_mode: Some(format!("{:?}", shape.mode)),
        volume_snapshot_class_name: None,
        volume_snapshot_ref: reference(&snapshot),
    };
    let (name, to) = (
        meta::name(&volume.metadata).to_owned(),
        node_of(volume)?.to_owned(),
    );
    let order = SetAside {
        volume: name,
        uid,
        capacity: shape.capacity,
        to,
        generation,
    };
    let metadata = ObjectMeta {
        name: Some(id),
        labels: Some([(NODE.to_owned(), old.node.clone())].into()),
        annotations: Some([(SET_ASIDE.to_owned(), json!(order).to_string())].into()),
        finalizers: Some(vec![FINALIZER.to_owned()]),
        ..ObjectMeta::default()
    };
    Some((
        VolumeSnapshotContent {
            spec,
            ..VolumeSnapshotContent::new(metadata)
        },
        snapshot,
    ))
}
