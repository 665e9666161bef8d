//! Finds the moment at which no pod has a local volume, for work that pods must not see: a move, a
//! rollback, a conversion or a repair.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use keelson_client::storage::claim_of;
use keelson_process::BoxError;
use nodeagent_host::untrusted::blocking;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_pods::state_file;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::provision::Fence;
use nodeagent_resources::volumes::{claimed, local_mounts, sub_paths};
use nodeagent_runtime::ContainerFilter;

/// The grace period for the containers of a volume that has shut down or is damaged. It is short,
/// since they must not go on with it.
const STOP_GRACE: Duration = Duration::from_secs(2);

/// Stops the containers of the pods that have the volume, and releases their mounts of it. They
/// restart by their pod's policy.
pub async fn stop_users(context: &Context, volume: Arc<PersistentVolume>) -> Result<(), BoxError> {
    let (runtime, directories) = (&context.runtime, context.directories());
    for uid in blocking(move || directories.users(&volume)).await?? {
        let directory = state_file::directory(&context.node.root_dir, &uid);
        for container in runtime
            .containers(&ContainerFilter {
                pod_uid: Some(uid),
                ..ContainerFilter::default()
            })
            .await?
        {
            runtime.stop_container(&container.id, STOP_GRACE).await?;
        }
        blocking(move || {
            sub_paths::release(&directory).and_then(|()| local_mounts::release(&directory))
        })
        .await??;
    }
    Ok(())
}

/// Returns a fence that keeps pods from the volume, if none has it now.
pub async fn fence_if_unused(
    context: &Context,
    pods: &Directory,
    volume: &Arc<PersistentVolume>,
) -> std::io::Result<Option<Fence>> {
    if is_used(context, pods, volume.clone()).await? {
        return Ok(None);
    }
    let fence = context
        .provision
        .fence(volume.metadata.name.as_deref().unwrap_or_default());
    // A pod may have got the volume just before the fence.
    Ok((!is_used(context, pods, volume.clone()).await?).then_some(fence))
}

/// Returns true if a pod has the volume or is about to get it. One that was deleted by force is
/// known only by its directory.
async fn is_used(
    context: &Context,
    pods: &Directory,
    volume: Arc<PersistentVolume>,
) -> std::io::Result<bool> {
    // The server of a shared volume runs for as long as any node has a pod of it.
    if context
        .servers()
        .directory(volume.metadata.name.as_deref().unwrap_or_default())
        .exists()
    {
        return Ok(true);
    }
    let is_released = volume
        .status
        .as_ref()
        .is_some_and(|status| status.phase.as_deref() == Some("Released"));
    let claim = claim_of(&volume)
        .filter(|_| !is_released)
        .cloned()
        .unwrap_or_default();
    let has_claim = |pod: &Arc<Pod>| {
        pod.metadata.namespace == claim.namespace
            && claimed::claims(pod).any(|(_, name)| Some(name) == claim.name)
    };
    let (ended, others): (Vec<_>, Vec<_>) =
        pods.all().into_iter().partition(|pod| spec::has_ended(pod));
    if others.iter().any(has_claim) {
        return Ok(true);
    }
    // Others than this agent can set a pod's phase, so an ended pod counts until its sandbox has
    // stopped.
    let sandboxes = context
        .runtime
        .sandboxes()
        .await
        .map_err(std::io::Error::other)?;
    let is_over = |uid: &String| {
        ended.iter().any(|pod| spec::uid(pod) == uid)
            && !sandboxes
                .iter()
                .any(|sandbox| sandbox.ready && sandbox.pod.uid == *uid)
    };
    let directories = context.directories();
    Ok(!blocking(move || directories.users(&volume))
        .await??
        .iter()
        .all(is_over))
}
