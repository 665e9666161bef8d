//! The last steps of a pod: everything of it leaves the node, then its object leaves the API.

use k8s_openapi::api::core::v1::Pod;
use keelson_client::DeleteOptions;

use super::super::message::{Done, Failure};
use super::Job;
use crate::runtime::ContainerFilter;
use crate::untrusted::remove_tree;
use crate::{spec, volumes};

impl Job {
    /// Removes what a pod that has ended wrote, but for its logs: without that an eviction would relieve no disk.
    pub(super) async fn free_room(&self) -> Result<(), Failure> {
        let runtime = &self.context.runtime;
        let filter = ContainerFilter { pod_uid: Some(spec::uid(&self.pod).to_owned()), ..ContainerFilter::default() };
        for container in runtime.containers(&filter).await?.iter().filter(|container| container.exit().is_some()) {
            runtime.discard_files(&container.id).await?;
        }
        let directory = volumes::empty_dirs(&self.directory);
        let remove = move |()| volumes::tear_down(&directory).and_then(|()| remove_tree(&directory));
        let removed = self.turns.take(|| (), remove).await?;
        removed.map_err(|error| Failure::new(format!("cannot remove the pod's emptyDirs: {error}")))
    }

    /// Removes containers, sandboxes, logs, mounts and directories.
    pub(super) async fn clean_up(&self) -> Result<Done, Failure> {
        let runtime = &self.context.runtime;
        let uid = spec::uid(&self.pod);
        let filter = ContainerFilter { pod_uid: Some(uid.to_owned()), ..ContainerFilter::default() };
        for container in runtime.containers(&filter).await? {
            self.remove_container(&container.id).await?;
        }
        for sandbox in runtime.sandboxes().await?.into_iter().filter(|sandbox| sandbox.pod.uid == uid) {
            self.remove_sandbox(sandbox.id).await?;
        }
        self.release_volumes().await?;
        self.release_devices().await?;
        let logs = runtime.pod_log_directory(&super::identity(&self.pod));
        let directory = self.directory.clone();
        let remove = move |()| {
            volumes::tear_down(&directory)?;
            remove_tree(&logs)?;
            remove_tree(&directory)
        };
        self.turns
            .take(|| (), remove)
            .await?
            .map_err(|error| Failure::new(format!("cannot remove the pod's directory: {error}")))?;
        self.release_images().await?;
        self.context.tokens.forget(uid);
        Ok(Done::Nothing)
    }

    /// The API server keeps a deleted pod until its node says that it is gone.
    pub(super) async fn delete(&self) -> Result<Done, Failure> {
        let pods = self.context.client.namespaced::<Pod>(spec::namespace(&self.pod));
        let options = DeleteOptions::of_uid(spec::uid(&self.pod)).grace_period_seconds(0);
        match pods.delete(spec::name(&self.pod), &options).await {
            // Gone already, or another pod has the name by now.
            Err(error) if error.is_not_found() || error.is_conflict() => Ok(Done::Nothing),
            Err(error) => Err(Failure::new(format!("cannot delete the pod's object: {error}"))),
            Ok(()) => Ok(Done::Nothing),
        }
    }
}
