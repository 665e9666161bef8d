//! What only those ask for who inspect a container.

use std::path::PathBuf;

use containerd_client::services::v1::GetContainerRequest;
use nodeagent_containerd::missing_is_fine;
use serde_json::Value;

use super::handlers::Handler;
use super::{Error, RootFs, Runtime, Sandbox};

impl Runtime {
    /// The OCI spec that a container or a sandbox was created with; null for one that containerd
    /// does not have.
    pub async fn stored_spec(&self, id: &str) -> Result<Value, Error> {
        let request = GetContainerRequest { id: id.to_owned() };
        let response = missing_is_fine(
            self.inner.containerd.containers().get(request).await,
            "reading container",
        )?;
        let spec = response.and_then(|response| response.into_inner().container?.spec);
        Ok(spec
            .and_then(|spec| serde_json::from_slice(&spec.value).ok())
            .unwrap_or_default())
    }

    /// The directory with what a container has written, where the snapshotter keeps that apart, and
    /// the files of its image.
    pub async fn layers(&self, id: &str) -> Result<(Option<PathBuf>, RootFs), Error> {
        let mut root = RootFs::of_mounts(&self.snapshot_mounts(id).await?);
        Ok((root.take_uppermost(), root))
    }
}

impl Sandbox {
    /// Such as `io.containerd.runc.v2`.
    pub fn shim(&self) -> String {
        Handler::of_record(&self.runtime).shim
    }
}
