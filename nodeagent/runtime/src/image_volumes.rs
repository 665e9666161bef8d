//! Images as volumes (KEP-4639): a read-only view of what an image has, mounted for a pod.

use std::collections::HashMap;
use std::path::Path;

use containerd_client::services::v1::snapshots::ViewSnapshotRequest;
use nodeagent_containerd::failed;

use super::snapshot::LABELS;
use super::{Error, Runtime, mounting};

/// What the names of such snapshots begin with; a pod's uid follows.
const PREFIX: &str = "volume-";

fn key(pod_uid: &str, volume: &str) -> String {
    format!("{PREFIX}{pod_uid}-{volume}")
}

/// Whose pod the snapshot is for, if it is one for a volume.
pub(super) fn is_of(snapshot: &str, pod_uid: &str) -> bool {
    snapshot
        .strip_prefix(PREFIX)
        .is_some_and(|rest| rest.starts_with(pod_uid))
}

impl Runtime {
    /// `target` exists and nothing is mounted there.
    #[keelson_process::boxed]
    pub async fn mount_image(
        &self,
        image: &str,
        pod_uid: &str,
        volume: &str,
        target: &Path,
    ) -> Result<(), Error> {
        let inner = &self.inner;
        let (_, unpacked) = inner
            .images
            .find(image)
            .await?
            .ok_or_else(|| Error::ImageNotPresent(image.to_string()))?;
        let key = key(pod_uid, volume);
        let request = ViewSnapshotRequest {
            snapshotter: inner.options.snapshotter.clone(),
            key: key.clone(),
            parent: unpacked.chain_id.clone(),
            labels: HashMap::from(LABELS.map(|label| (label.to_string(), "agent".to_string()))),
        };
        // One from before a restart may show layers that have been replaced since.
        self.remove_snapshot(&key).await?;
        let viewed = inner.containerd.snapshots().view(request).await;
        let mounts = viewed
            .map_err(failed("preparing snapshot"))?
            .into_inner()
            .mounts;
        let target = target.to_owned();
        super::blocking(move || {
            mounting::mount_snapshot(&mounts, &target).map_err(Error::io("mounting", &target))
        })
        .await
    }

    /// After it was unmounted.
    pub async fn release_image(&self, pod_uid: &str, volume: &str) -> Result<(), Error> {
        self.remove_snapshot(&key(pod_uid, volume)).await
    }
}
