//! What only those ask for who inspect a container.

use containerd_client::services::v1::GetContainerRequest;
use serde_json::Value;

use super::containerd::missing_is_fine;
use super::handlers::Handler;
use super::{Error, Runtime, Sandbox};

impl Runtime {
    /// The OCI spec that a container or a sandbox was created with; null for one that containerd does not have.
    pub(crate) async fn stored_spec(&self, id: &str) -> Result<Value, Error> {
        let request = GetContainerRequest { id: id.to_owned() };
        let response = missing_is_fine(self.inner.containerd.containers().get(request).await, "reading container")?;
        let spec = response.and_then(|response| response.into_inner().container?.spec);
        Ok(spec.and_then(|spec| serde_json::from_slice(&spec.value).ok()).unwrap_or_default())
    }
}

impl Sandbox {
    /// Such as `io.containerd.runc.v2`.
    pub(crate) fn shim(&self) -> String {
        Handler::of_record(&self.runtime).shim
    }
}
