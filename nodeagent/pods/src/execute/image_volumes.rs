//! Volumes that are images: pulled as the volume's policy says, and mounted before the pod's other
//! volumes are set up.

use k8s_openapi::api::core::v1::{Container, Volume};
use nodeagent_resources::{spec, volumes};

use super::{Job, blocking};
use crate::message::Failure;

impl Job {
    /// Pulls and mounts each image volume that is not mounted yet.
    pub(super) async fn mount_images(&self, declared: &[Volume]) -> Result<(), Failure> {
        for volume in declared {
            let Some(source) = &volume.image else {
                continue;
            };
            let Some(target) = volumes::path(&self.directory, volume) else {
                continue;
            };
            let mount_point = target.clone();
            let mounted = blocking(move || volumes::make_mount_point(&mount_point)).await?;
            if mounted.map_err(|failure| Failure::new(failure.to_string()))? {
                continue;
            }
            // Pull events name the first container that mounts the volume.
            let uses = |container: &&Container| {
                container
                    .volume_mounts
                    .iter()
                    .flatten()
                    .any(|mount| mount.name == volume.name)
            };
            let user = spec::all_containers(&self.pod)
                .map(|(container, _)| container)
                .find(uses);
            let wanted = Container {
                name: user
                    .map(|container| container.name.clone())
                    .unwrap_or_default(),
                image: source.reference.clone(),
                image_pull_policy: source.pull_policy.clone(),
                ..Container::default()
            };
            let image = self.image_for(&wanted).await.map_err(|failure| Failure {
                message: failure.reason.message.clone(),
                reason: Some(failure.reason),
                retry: true,
                container: None,
            })?;
            let runtime = &self.context.runtime;
            runtime
                .mount_image(
                    &image.reference,
                    spec::uid(&self.pod),
                    &volume.name,
                    &target,
                )
                .await?;
        }
        Ok(())
    }

    /// Releases the runtime's hold on the pod's image volumes. They must have been unmounted.
    pub(super) async fn release_images(&self) -> Result<(), Failure> {
        for volume in spec::spec(&self.pod)
            .volumes
            .iter()
            .flatten()
            .filter(|volume| volume.image.is_some())
        {
            self.context
                .runtime
                .release_image(spec::uid(&self.pod), &volume.name)
                .await?;
        }
        Ok(())
    }
}
