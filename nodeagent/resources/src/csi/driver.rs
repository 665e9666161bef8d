//! A driver on this node, and calls to it. Each call has a connection of its own, so a driver may
//! restart at any time.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use nodeagent_host::machine::kubelet_directory;
use nodeagent_host::redaction::Redaction;
use prost::Message;

use super::messages::{Ability, NodeCapabilities, NodeInfo, Texts};
use crate::plugins::client::{CallError, call};

/// Upstream's limit for one call.
const TIMEOUT: Duration = Duration::from_secs(120);
const GET_INFO: &str = "/csi.v1.Node/NodeGetInfo";

pub struct Driver {
    pub name: String,
    pub info: NodeInfo,
    /// The newest value of this field of `info`.
    max_volumes: AtomicI64,
    abilities: NodeCapabilities,
    socket: PathBuf,
    /// The agent's directory, if the driver knows it by the kubelet's name.
    renamed: Option<PathBuf>,
}

impl Driver {
    /// Asks the driver at `endpoint` about itself.
    pub async fn meet(root: &Path, name: &str, endpoint: &Path) -> Result<Driver, CallError> {
        let socket = kubelet_directory::resolve(root, endpoint);
        let info: NodeInfo = call(&socket, GET_INFO, &(), TIMEOUT).await?;
        Ok(Driver {
            name: name.to_owned(),
            max_volumes: info.max_volumes.into(),
            info,
            abilities: call(&socket, "/csi.v1.Node/NodeGetCapabilities", &(), TIMEOUT).await?,
            renamed: (socket != endpoint).then(|| root.to_owned()),
            socket,
        })
    }

    /// Returns how many of the driver's volumes the node can attach, or `None` if there is no
    /// limit.
    pub fn max_volumes(&self) -> Option<i64> {
        Some(
            self.max_volumes
                .load(Ordering::Relaxed)
                .min(i32::MAX.into()),
        )
        .filter(|count| *count > 0)
    }

    pub async fn ask_for_limit(&self) -> Result<(), CallError> {
        let info: NodeInfo = call(&self.socket, GET_INFO, &(), TIMEOUT).await?;
        self.max_volumes.store(info.max_volumes, Ordering::Relaxed);
        Ok(())
    }

    pub fn can(&self, ability: Ability) -> bool {
        self.abilities
            .capabilities
            .iter()
            .any(|capability| capability.rpc.value == ability as i64)
    }

    /// A path of the agent's as the driver knows it.
    pub fn sees(&self, path: &Path) -> String {
        match self
            .renamed
            .as_ref()
            .and_then(|root| path.strip_prefix(root).ok())
        {
            Some(rest) => Path::new(kubelet_directory::NAME)
                .join(rest)
                .display()
                .to_string(),
            None => path.display().to_string(),
        }
    }

    /// `secrets` are those in the request. A driver's error may quote them, as that of a failed
    /// `mount` does.
    pub async fn tell(
        &self,
        method: &str,
        request: &impl Message,
        secrets: &Texts,
    ) -> Result<(), CallError> {
        let outcome = call(
            &self.socket,
            &format!("/csi.v1.Node/{method}"),
            request,
            TIMEOUT,
        )
        .await;
        outcome
            .map_err(|error| error.redacted(&Redaction::of(secrets.values().map(String::as_bytes))))
    }
}
