//! Finds the snapshot or the volume that an image is copied from, when it is created or rolled
//! back. A `String` error is a text for the claim's events.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use keelson_client::informer::Informer;
use keelson_client::local_volumes::{node_of, shape, state_of};
use keelson_client::snapshots::{VolumeSnapshot, VolumeSnapshotContent};
use keelson_client::{Client, Error};
use keelson_volumes::image::{Action, Source};
use keelson_volumes::storage::directories::{CREATE, NODE};
use keelson_volumes::storage::sized::{Mode, PROVISIONER, Shape};
use keelson_volumes::storage::snapshots;

use crate::objects::meta;
use crate::objects::storage::{is_local, quantity};

/// What a claim's `dataSourceRef` names.
#[derive(Debug, PartialEq)]
pub enum DataSource<'a> {
    Snapshot(&'a str),
    Claim(&'a str),
    Unsupported,
}

impl DataSource<'_> {
    /// Reads the claim's `dataSourceRef`, to which the API server copies a `dataSource`.
    pub fn of(claim: &PersistentVolumeClaim) -> Option<DataSource<'_>> {
        let source = claim.spec.as_ref()?.data_source_ref.as_ref()?;
        let namespace = source.namespace.as_deref().unwrap_or_default();
        let is_beside = ["", meta::namespace(&claim.metadata)].contains(&namespace);
        Some(
            match (
                source.api_group.as_deref().unwrap_or_default(),
                source.kind.as_str(),
            ) {
                (snapshots::GROUP, "VolumeSnapshot") if is_beside => {
                    DataSource::Snapshot(&source.name)
                }
                ("", "PersistentVolumeClaim") if is_beside => DataSource::Claim(&source.name),
                _ => DataSource::Unsupported,
            },
        )
    }
}

/// A snapshot or a volume that is ready to be copied.
#[derive(Clone, Debug, PartialEq)]
pub struct Origin {
    pub source: Source,
    pub node: String,
    pub shape: Shape,
}

/// Why a data source has not led to an [`Origin`].
#[derive(Debug, thiserror::Error)]
pub enum OriginError {
    /// The source is missing, not ready or unfit. The claim's user is told this text.
    #[error("{0}")]
    Unusable(String),
    /// A request has failed, which says nothing about the source. The caller tries again.
    #[error(transparent)]
    Api(#[from] Error),
}

impl Origin {
    /// Reads a snapshot from the API server, since its kind may not be served and so has no shared
    /// cache.
    pub async fn read_snapshot(
        client: &Client,
        namespace: &str,
        name: &str,
    ) -> Result<Origin, OriginError> {
        // The name comes from a tenant, and no validation has seen it.
        let is_name = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name
                .chars()
                .all(|sign| sign.is_ascii_alphanumeric() || "-.".contains(sign));
        let snapshot = if is_name {
            client
                .namespaced::<VolumeSnapshot>(namespace)
                .find(name)
                .await?
        } else {
            None
        };
        let unusable =
            |why: &str| OriginError::Unusable(format!("the VolumeSnapshot {name:?} {why}"));
        let snapshot = snapshot.ok_or_else(|| unusable("does not exist"))?;
        let content = match &snapshot.status.bound_volume_snapshot_content_name {
            Some(content) => client.all::<VolumeSnapshotContent>().find(content).await?,
            None => None,
        };
        Origin::of_snapshot(&snapshot, content.as_ref()).map_err(unusable)
    }

    fn of_snapshot(
        snapshot: &VolumeSnapshot,
        content: Option<&VolumeSnapshotContent>,
    ) -> Result<Origin, &'static str> {
        const UNREADY: &str = "is not ready";
        let content = content
            .filter(|content| is_content_of(content, snapshot))
            .ok_or(UNREADY)?;
        if content.spec.driver != PROVISIONER {
            return Err("belongs to another driver");
        }
        if content.metadata.deletion_timestamp.is_some() {
            return Err("is being deleted");
        }
        let capacity = content
            .status
            .restore_size
            .filter(|_| content.status.ready_to_use == Some(true))
            .ok_or(UNREADY)?;
        let mode = match content.spec.source_volume_mode.as_deref() {
            known @ Some("Block" | "Filesystem") => Mode::parse(known),
            _ => {
                return Err(
                    "has an unknown volumeMode: set spec.sourceVolumeMode of its VolumeSnapshotContent",
                );
            }
        };
        let (id, node) = content
            .id()
            .zip(meta::label(&content.metadata, NODE))
            .ok_or(UNREADY)?;
        Ok(Origin {
            source: Source::Snapshot(id.to_owned()),
            node: node.to_owned(),
            shape: Shape { mode, capacity },
        })
    }

    /// Returns a claim's volume as the origin of a copy. Takes the name of the claim, and its
    /// volume if it is bound.
    pub fn of_claim(claim: &str, volume: Option<&PersistentVolume>) -> Result<Origin, String> {
        let volume =
            volume.ok_or_else(|| format!("the claim {claim:?} does not exist or is not bound"))?;
        let (shape, node) = shape(volume).zip(node_of(volume)).ok_or_else(|| match is_local(volume) {
            true => format!("the claim {claim:?} is a plain directory: run `keelson volume convert` on it first"),
            false => format!("the claim {claim:?} is not a volume of {PROVISIONER}"),
        })?;
        Ok(Origin {
            source: Source::Volume(meta::name(&volume.metadata).to_owned()),
            node: node.to_owned(),
            shape,
        })
    }

    /// Checks that the data can go into an image of this shape.
    pub fn fitting(self, target: Shape) -> Result<Origin, String> {
        let Shape { mode, capacity } = self.shape;
        // A pod can write any bytes to a block device, and the node's kernel must never mount such
        // bytes.
        if mode != target.mode {
            return Err(format!(
                "the source has the volumeMode {mode:?}, and the claim must have the same"
            ));
        }
        if capacity > target.capacity {
            return Err(format!(
                "the source has {}, and the claim must request at least that",
                quantity(capacity).0
            ));
        }
        Ok(self)
    }
}

/// Returns true if the content is bound to this very snapshot. Only an administrator can write that
/// side of the binding.
pub fn is_content_of(content: &VolumeSnapshotContent, snapshot: &VolumeSnapshot) -> bool {
    let (named, own) = (&content.spec.volume_snapshot_ref, &snapshot.metadata);
    (&named.namespace, &named.name, &named.uid) == (&own.namespace, &own.name, &own.uid)
}

pub fn is_created(volume: &PersistentVolume) -> bool {
    meta::annotation(&volume.metadata, CREATE) != Some("true")
}

/// Returns true if the volume has yet to copy the source. A released volume does not count, or it
/// would hold up its namespace's deletion.
pub fn needs(volume: &PersistentVolume, source: &Source) -> bool {
    let state = state_of(volume).image;
    let rolls_back = match (state.operation.map(|operation| operation.action), source) {
        (Some(Action::RollBack { snapshot }), Source::Snapshot(id)) => snapshot == *id,
        _ => false,
    };
    let is_released = volume
        .status
        .as_ref()
        .is_some_and(|status| status.phase.as_deref() == Some("Released"));
    (rolls_back || state.source.as_ref() == Some(source)) && !is_released
}

/// Returns true if another volume has yet to copy the one of this name.
pub fn is_being_cloned(volumes: &Informer<PersistentVolume>, name: &str) -> bool {
    let source = Source::Volume(name.to_owned());
    volumes
        .store()
        .values()
        .any(|volume| needs(volume, &source))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;
    use crate::volumes::fixtures::merged;

    #[test]
    fn only_a_ready_snapshot_that_is_bound_both_ways_and_fits_is_copied() {
        let identity = json!({"namespace": "shop", "name": "s", "uid": "1"});
        let content = json!({"metadata": {"name": "c", "labels": {NODE: "a"}}, "status": {"readyToUse": true, "restoreSize": 1024},
            "spec": {"driver": PROVISIONER, "sourceVolumeMode": "Filesystem", "volumeSnapshotRef": identity}});
        for (change, expected) in [
            (json!({}), "Ok("),
            (
                json!({"spec": {"volumeSnapshotRef": {"uid": "2"}}}),
                "not ready",
            ),
            (json!({"status": {"readyToUse": false}}), "not ready"),
            (json!({"spec": {"driver": "other"}}), "another driver"),
            (
                json!({"spec": {"sourceVolumeMode": "Block"}}),
                "volumeMode Block",
            ),
            (
                json!({"spec": {"sourceVolumeMode": null}}),
                "unknown volumeMode",
            ),
            (json!({"status": {"restoreSize": 2048}}), "has 2Ki"),
        ] {
            let content = object(merged(content.clone(), &change));
            let origin =
                Origin::of_snapshot(&object(json!({"metadata": identity})), Some(&content))
                    .map_err(str::to_owned);
            let origin = origin.and_then(|origin| {
                origin.fitting(Shape {
                    mode: Mode::Filesystem,
                    capacity: 1024,
                })
            });
            assert!(
                format!("{origin:?}").contains(expected),
                "{change}: {origin:?}"
            );
        }
    }
}
