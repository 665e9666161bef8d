//! Volumes whose file system does not respond.
//!
//! Work that changes a pod's files cannot be given up while it hangs: it could take effect after
//! the pod was removed. So a call that changes nothing goes first, with a deadline, and the work
//! begins only if that returns.

use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Volume};
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, Responder, await_response};
use nodeagent_resources::volumes::claimed;
use nodeagent_resources::{spec, volumes};

use super::Job;
use crate::message::Failure;

/// Interval between warning events while work on a pod's volumes has not finished.
const WARNING_PERIOD: Duration = Duration::from_secs(60);
/// Interval between checks that a mounted volume's file system responds.
const WATCH_PERIOD: Duration = Duration::from_secs(20);

impl Job {
    /// Returns the path of a volume whose file system may hang (PersistentVolumeClaim, CSI,
    /// hostPath or NFS), and `None` for other kinds.
    pub(super) fn external_path(&self, volume: &Volume) -> Option<PathBuf> {
        if let Some(link) = claimed::path(&self.directory, volume) {
            return Some(claimed::target(&link).unwrap_or(link));
        }
        volumes::path(&self.directory, volume)
            .filter(|_| volume.host_path.is_some() || volume.nfs.is_some())
    }

    /// Checks that the file system at `path` responds in time, and records whether the volume is
    /// stalled. Succeeds if `path` is `None`.
    pub(super) async fn check_responds(
        &self,
        volume: &Volume,
        path: Option<PathBuf>,
    ) -> Result<Responder, volumes::Error> {
        let Some(path) = path else {
            return Ok(Responder::Kernel);
        };
        let checked = await_response(&path, FILE_SYSTEM_TIMEOUT).await;
        let pod = (spec::namespace(&self.pod), spec::name(&self.pod));
        self.context.runtime.damage().set_stalled(
            pod,
            &format!("volume {}", volume.name),
            checked.is_err(),
        );
        checked.map_err(|error| volumes::Error::Refused {
            volume: volume.name.clone(),
            reason: error.to_string(),
        })
    }

    /// Polls the pod's external volumes and emits a warning event while one hangs. Returns once all
    /// have proved to be local file systems.
    pub(crate) async fn watch_volumes(self) {
        let declared = spec::spec(&self.pod).volumes.as_deref().unwrap_or_default();
        futures::future::join_all(declared.iter().map(|volume| self.watch_volume(volume))).await;
    }

    /// Polls one volume and emits VolumeNotResponding while it hangs. Returns if the volume is on a
    /// local file system.
    async fn watch_volume(&self, volume: &Volume) {
        while let Some(path) = self.external_path(volume) {
            tokio::time::sleep(WATCH_PERIOD).await;
            match self.check_responds(volume, Some(path)).await {
                Ok(Responder::Kernel) => return,
                Ok(Responder::Other) => {}
                Err(_) => self.events.pod_warning(
                    "VolumeNotResponding",
                    &format!(
                        "The file system of volume {:?} does not respond",
                        volume.name
                    ),
                ),
            }
        }
    }

    /// Fails if a volume that the container mounts does not respond. runc would hang in such a
    /// volume, and with it the shim of all containers of the pod.
    pub(super) async fn check_mounts_respond(&self, container: &Container) -> Result<(), Failure> {
        let is_mounted = |name: &str| {
            container
                .volume_mounts
                .iter()
                .flatten()
                .any(|mount| mount.name == name)
        };
        for volume in spec::spec(&self.pod).volumes.as_deref().unwrap_or_default() {
            if is_mounted(&volume.name)
                && let Err(error) = self
                    .check_responds(volume, self.external_path(volume))
                    .await
            {
                self.events.pod_warning("FailedMount", &error.to_string());
                return Err(Failure::because("CreateContainerError", error.to_string()));
            }
        }
        Ok(())
    }

    /// Awaits work on the pod's volumes, with a warning for each minute that it takes.
    pub(super) async fn warn_if_slow<T>(&self, reason: &str, work: impl Future<Output = T>) -> T {
        let message = "Work on the pod's volumes has taken more than a minute: a file system hangs, or has very many files";
        let mut work = Box::pin(work);
        loop {
            match tokio::time::timeout(WARNING_PERIOD, &mut work).await {
                Ok(outcome) => return outcome,
                Err(_) => self.events.pod_warning(reason, message),
            }
        }
    }
}
