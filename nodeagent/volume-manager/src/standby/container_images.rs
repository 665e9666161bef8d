//! Has a standby's node pull the container images of a volume's pods ahead, so that a failover does
//! not depend on a registry.
//!
//! The primary reports the images, because the standby may not read the pods. Nor may it read their
//! Secrets, so it pulls only what the node's own credentials allow.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::informer::Informer;
use keelson_client::local_volumes::state_of;
use keelson_client::storage::claim_of;
use keelson_process::BoxError;
use nodeagent_images::is_pushed_image;
use nodeagent_images::registries::reference::Reference;
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use nodeagent_resources::spec;
use nodeagent_resources::volumes::claimed;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};

const MAX_IMAGES: usize = 16;
/// The time after which an image is checked again. It is long, because a disk that is nearly full
/// removes unused images again.
const CHECK_AGAIN: Duration = Duration::from_secs(3600);
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Returns the images from registries that this node's pods of the volume have run.
pub fn of_pods(pods: &Directory, volume: &PersistentVolume) -> Vec<String> {
    let (claim, mut images) = (
        claim_of(volume).cloned().unwrap_or_default(),
        BTreeSet::new(),
    );
    for pod in pods
        .all()
        .iter()
        .filter(|pod| pod.metadata.namespace == claim.namespace)
    {
        if !claimed::claims(pod).any(|(_, name)| Some(name) == claim.name) {
            continue;
        }
        let statuses = pod
            .status
            .iter()
            .flat_map(|it| [&it.init_container_statuses, &it.container_statuses]);
        let pulled = statuses
            .flatten()
            .flatten()
            .filter(|it| !it.image_id.is_empty() && !is_pushed_image(&it.image_id));
        let names = BTreeSet::from_iter(pulled.map(|status| &status.name));
        for (container, _) in
            spec::all_containers(pod).filter(|(container, _)| names.contains(&container.name))
        {
            images.extend(
                container
                    .image
                    .clone()
                    .filter(|_| container.image_pull_policy.as_deref() != Some("Never")),
            );
        }
    }
    images.into_iter().take(MAX_IMAGES).collect()
}

/// Pulls the images of the volumes whose standby this node is, once `watched` has those. Runs until
/// the future is dropped.
pub async fn pull_ahead(context: &Context, watched: &SetOnce<Informer<PersistentVolume>>) {
    let volumes = watched.wait().await;
    let (mut changes, mut due) = (volumes.subscribe(), HashMap::new());
    while volumes.synced().await {
        let of_volume = |volume: &PersistentVolume| {
            state_of(volume)
                .image
                .report
                .container_images
                .into_iter()
                .take(MAX_IMAGES)
        };
        let wanted = BTreeSet::from_iter(
            volumes
                .store()
                .values()
                .flat_map(|volume| of_volume(volume)),
        );
        due.retain(|image, time| wanted.contains(image) && *time > Instant::now());
        for image in wanted {
            if due.contains_key(&image) {
                continue;
            }
            let pulled = Box::pin(pull_if_missing(context, &image)).await;
            let pulled = pulled.inspect_err(
                |error| tracing::info!(image, %error, "cannot pull an image for a standby"),
            );
            due.insert(
                image,
                Instant::now()
                    + if pulled.is_ok() {
                        CHECK_AGAIN
                    } else {
                        RETRY_DELAY
                    },
            );
        }
        if matches!(timeout(RETRY_DELAY, changes.batch()).await, Ok(None)) {
            return;
        }
    }
}

async fn pull_if_missing(context: &Context, image: &str) -> Result<(), BoxError> {
    let (runtime, reference) = (&context.runtime, Reference::parse(image)?);
    let name = reference.to_string();
    if !is_pushed_image(&name) && runtime.image(&name).await?.is_none() {
        runtime
            .pull_image(
                &name,
                &runtime.own_credentials(&reference.repository()).await,
            )
            .await?;
    }
    Ok(())
}
