//! The pause container, which holds the namespaces of a sandbox [that needs a process for
//! that](super::pinning::needs_pause).

use std::net::IpAddr;

use containerd_client::services::v1::{CreateTaskRequest, KillRequest, StartRequest, WaitRequest};
use containerd_client::types::Mount;
use nix::libc::SIGKILL;
use nodeagent_containerd::{missing_is_fine, oci_failure};

use super::handlers::Handler;
use super::record::SandboxRecord;
use super::shims::Need;
use super::{Error, PodDetails, Runtime, Sandbox, SandboxSpec, gvisor, user_namespace, volatile};

impl Runtime {
    /// Starts the pause container and sets up the network, in the order that the runtime needs.
    /// Returns the addresses and the PID.
    pub(super) async fn start_with_pause(
        &self,
        sandbox: &Sandbox,
        spec: &SandboxSpec,
        details: &PodDetails,
        record: SandboxRecord,
    ) -> Result<(Vec<IpAddr>, u32), Error> {
        let (id, handler) = (sandbox.id.as_str(), Handler::of_record(&sandbox.runtime));
        let (image, unpacked) = self.inner.images.pause().await?;
        let rootfs = self.prepare_snapshot(id, &unpacked.chain_id).await?;
        if let Some(first) = sandbox.first_user {
            user_namespace::give_root(&rootfs, first)
                .map_err(Error::io("giving away the root of", id))?;
        }
        self.register_sandbox(sandbox, spec, details, record, Some((&image, &unpacked)))
            .await?;

        let (network, pause) = (
            self.attach_network(id, spec, details),
            self.start_pause(id, &handler, rootfs),
        );
        if spec.own_users && !spec.host_network {
            let pid = pause.await?;
            self.inner.namespaces.adopt(id, pid)?;
            return Ok((network.await?, pid));
        }
        // A virtual machine or gVisor takes over the interfaces that it finds when it starts.
        if !handler.is_native() {
            return Ok((network.await?, pause.await.map_err(gvisor::with_advice)?));
        }
        // Neither is cut off when the other fails: what is half made cannot be cleaned up.
        let (addresses, pid) = tokio::join!(network, pause);
        Ok((addresses?, pid?))
    }

    /// Creates and starts the pause container's task, and returns its PID.
    async fn start_pause(
        &self,
        id: &str,
        handler: &Handler,
        mut rootfs: Vec<Mount>,
    ) -> Result<u32, Error> {
        let _marker = volatile::skip_syncs(&mut rootfs);
        let options = handler.shim_options(self.inner.options.runc_root.as_deref());
        let task = CreateTaskRequest {
            container_id: id.to_string(),
            rootfs,
            options,
            ..CreateTaskRequest::default()
        };
        let created = self
            .inner
            .containerd
            .tasks()
            .create(task)
            .await
            .map_err(oci_failure)?;
        let start = StartRequest {
            container_id: id.to_string(),
            exec_id: String::new(),
        };
        self.inner
            .containerd
            .tasks()
            .start(start)
            .await
            .map_err(oci_failure)?;
        Ok(created.into_inner().pid)
    }

    /// Kills the pause process and deletes its task. SIGKILL does no harm, because the pod's
    /// containers have already stopped.
    pub(super) async fn stop_pause(&self, id: &str) -> Result<(), Error> {
        let kill = KillRequest {
            container_id: id.to_string(),
            signal: SIGKILL as u32,
            ..KillRequest::default()
        };
        let end = async {
            if missing_is_fine(
                self.inner.containerd.tasks().kill(kill).await,
                "killing sandbox",
            )?
            .is_some()
            {
                let wait = WaitRequest {
                    container_id: id.to_string(),
                    exec_id: String::new(),
                };
                missing_is_fine(
                    self.inner.containerd.tasks().wait(wait).await,
                    "waiting for sandbox",
                )?;
            }
            self.delete_when_ended(id).await
        };
        self.through_shim(id, Need::Progress, end).await?;
        self.kill_shim_if_distrusted(id).await;
        Ok(())
    }
}
