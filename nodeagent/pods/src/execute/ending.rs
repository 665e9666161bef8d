//! The last steps of a pod: everything of it leaves the node, then its object leaves the API.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::Pod;
use keelson_client::DeleteOptions;
use nodeagent_host::untrusted::remove_tree;
use nodeagent_resources::{spec, volumes};
use nodeagent_runtime::ContainerFilter;

use super::Job;
use crate::message::{Done, Failure};

impl Job {
    /// Empties the pod's cgroup, and then releases its volumes, devices, tokens and cgroup. Nothing
    /// is released until the kernel shows that no process is left.
    pub(super) async fn release_resources(&self) -> Result<(), Failure> {
        let (runtime, cgroup) = (&self.context.runtime, self.cgroup());
        let emptied = runtime
            .empty_cgroup(&cgroup)
            .await
            .map_err(|error| self.report_kill_failure(error))?;
        self.release_cpus().await?;
        self.release_volumes(&emptied).await?;
        self.release_devices().await?;
        runtime
            .damage()
            .forget_pod((spec::namespace(&self.pod), spec::name(&self.pod)));
        self.context.tokens.forget(spec::uid(&self.pod));
        self.context
            .certificates
            .lock()
            .remove(spec::uid(&self.pod));
        self.context
            .lease_gate
            .guarded
            .lock()
            .remove(spec::uid(&self.pod));
        Ok(runtime.remove_cgroup(&cgroup, &emptied)?)
    }

    /// Removes the volumes of a pod that has ended and what it wrote, but for its logs: without
    /// that an eviction would relieve no disk, and each Job would keep its Secrets mounted.
    pub(super) async fn free_disk_space(&self) -> Result<(), Failure> {
        let runtime = &self.context.runtime;
        let filter = ContainerFilter {
            pod_uid: Some(spec::uid(&self.pod).to_owned()),
            ..ContainerFilter::default()
        };
        for container in runtime
            .containers(&filter)
            .await?
            .iter()
            .filter(|container| !container.is_running())
        {
            runtime.discard_files(&container.id).await?;
        }
        self.remove_files(vec![volumes::all(&self.directory)]).await
    }

    /// Unmounts all of the pod's volumes, removes the directories in `trees`, and releases the
    /// pod's image volumes.
    async fn remove_files(&self, trees: Vec<PathBuf>) -> Result<(), Failure> {
        let directory = self.directory.clone();
        let remove = move |()| {
            volumes::tear_down(&directory)
                .and_then(|()| trees.iter().try_for_each(|tree| remove_tree(tree)))
        };
        let removed = self
            .warn_if_slow("FailedUnMount", self.turns.take(|| (), remove))
            .await?;
        removed.map_err(|error| Failure::new(format!("cannot remove the pod's files: {error}")))?;
        self.release_images().await
    }

    /// Removes containers, sandboxes, logs, mounts and directories.
    pub(super) async fn clean_up(&self) -> Result<Done, Failure> {
        let runtime = &self.context.runtime;
        let uid = spec::uid(&self.pod);
        let filter = ContainerFilter {
            pod_uid: Some(uid.to_owned()),
            ..ContainerFilter::default()
        };
        for container in runtime.containers(&filter).await? {
            self.remove_container(&container.id).await?;
        }
        for sandbox in runtime.sandboxes_of_pod(uid) {
            self.remove_sandbox(sandbox.id).await?;
        }
        self.release_resources().await?;
        let logs = runtime.pod_log_directory(&super::identity(&self.pod));
        self.remove_files(vec![logs, self.directory.clone()])
            .await?;
        Ok(Done::Nothing)
    }

    /// Deletes the Pod object with a grace period of zero. The API server keeps a deleted pod until
    /// its node says that it is gone.
    pub(super) async fn delete(&self) -> Result<Done, Failure> {
        let pods = self
            .context
            .client
            .namespaced::<Pod>(spec::namespace(&self.pod));
        let options = DeleteOptions::of_uid(spec::uid(&self.pod)).grace_period_seconds(0);
        match pods.delete(spec::name(&self.pod), &options).await {
            // The pod is already gone, or another pod has its name by now.
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(Done::Nothing),
            Err(error) => Err(Failure::new(format!(
                "cannot delete the pod's object: {error}"
            ))),
            Ok(()) => Ok(Done::Nothing),
        }
    }
}
