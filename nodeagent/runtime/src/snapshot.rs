//! Root file systems of sandboxes and containers.
//!
//! A snapshot is made before the container that refers to it. A label keeps it from containerd's
//! garbage collector in between (a lease would cost two more synced writes a container); one that
//! an agent died over is found by that label and removed by [`super::Runtime::collect_garbage`].

use std::collections::{HashMap, HashSet};

use containerd_client::services::v1::snapshots::{
    ListSnapshotsRequest, MountsRequest, PrepareSnapshotRequest, RemoveSnapshotRequest,
};
use containerd_client::types::Mount;
use nodeagent_containerd::{failed, missing_is_fine};

use super::{Container, ContainerFilter, Error, Runtime};

const OWNER: &str = "keelson.dev/rootfs";
/// The labels of every snapshot that the agent creates.
pub(super) const LABELS: [&str; 2] = [OWNER, "containerd.io/gc.root"];

impl Runtime {
    pub(super) async fn prepare_snapshot(
        &self,
        key: &str,
        parent: &str,
    ) -> Result<Vec<Mount>, Error> {
        let request = PrepareSnapshotRequest {
            snapshotter: self.inner.options.snapshotter.clone(),
            key: key.to_string(),
            parent: parent.to_string(),
            labels: HashMap::from(LABELS.map(|label| (label.to_string(), "agent".to_string()))),
        };
        let response = self.inner.containerd.snapshots().prepare(request).await;
        // A layer's directory has gone since it was checked, and perhaps others with it.
        if response
            .as_ref()
            .is_err_and(|status| status.message().contains("no such file or directory"))
        {
            self.inner.images.forget_checks();
        }
        Ok(response
            .map_err(failed("preparing snapshot"))?
            .into_inner()
            .mounts)
    }

    pub(super) async fn snapshot_mounts(&self, key: &str) -> Result<Vec<Mount>, Error> {
        let request = MountsRequest {
            snapshotter: self.inner.options.snapshotter.clone(),
            key: key.to_string(),
        };
        let response = self.inner.containerd.snapshots().mounts(request).await;
        Ok(response
            .map_err(failed("reading mounts"))?
            .into_inner()
            .mounts)
    }

    /// Gone already is no error.
    pub(super) async fn remove_snapshot(&self, key: &str) -> Result<(), Error> {
        let request = RemoveSnapshotRequest {
            snapshotter: self.inner.options.snapshotter.clone(),
            key: key.to_string(),
        };
        let response = self.inner.containerd.snapshots().remove(request).await;
        missing_is_fine(response, "removing snapshot").map(|_| ())
    }

    /// The containers that need their images. Those of a pod that has ended have lost their
    /// snapshots, and never start again.
    pub async fn image_users(&self) -> Result<Vec<Container>, Error> {
        let snapshots: HashSet<String> = self
            .orphaned_snapshots(&HashSet::new())
            .await?
            .into_iter()
            .collect();
        let mut containers = self.inner.table.containers(&ContainerFilter::default());
        containers
            .retain(|container| container.exit().is_none() || snapshots.contains(&container.id));
        Ok(containers)
    }

    /// Returns the agent's snapshots that none of `containers` uses.
    pub(super) async fn orphaned_snapshots(
        &self,
        containers: &HashSet<String>,
    ) -> Result<Vec<String>, Error> {
        let request = ListSnapshotsRequest {
            snapshotter: self.inner.options.snapshotter.clone(),
            filters: vec![format!("labels.\"{OWNER}\"")],
        };
        let response = self.inner.containerd.snapshots().list(request).await;
        let mut stream = response.map_err(failed("listing snapshots"))?.into_inner();
        let mut orphans = Vec::new();
        while let Some(part) = stream
            .message()
            .await
            .map_err(failed("listing snapshots"))?
        {
            orphans.extend(
                part.info
                    .into_iter()
                    .map(|info| info.name)
                    .filter(|name| !containers.contains(name)),
            );
        }
        Ok(orphans)
    }
}
