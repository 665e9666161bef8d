//! Gives a pod its [shared volumes](keelson_volumes::sharing), and restarts its containers when one
//! of them has a new server.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, Volume};
use keelson_client::local_volumes::{image_mode, state_of};
use keelson_process::BoxError;
use keelson_volumes::{mount_options, primary};
use nodeagent_host::untrusted::blocking;
use nodeagent_resources::spec;
use nodeagent_resources::time::later;
use nodeagent_resources::volumes::shared::Mount;
use nodeagent_resources::volumes::{self, claimed, local_mounts, ownership, sub_paths};
use nodeagent_runtime::ContainerFilter;

use super::Job;
use crate::message::Message;

/// A server takes a few seconds to start, which is worth no warning. After this long the mount
/// fails, and is tried again.
const SERVER_TIMEOUT: Duration = Duration::from_secs(45);
const MIN_POLL: Duration = Duration::from_millis(200);

impl Job {
    /// Makes the pod's link for `volume` lead to a mount of the present server.
    pub(super) async fn mount_shared(
        &self,
        volume: &Volume,
        mut persistent: PersistentVolume,
    ) -> Result<(), volumes::Error> {
        let name = persistent.metadata.name.clone().unwrap_or_default();
        let refused = |reason: String| volumes::Error::Refused {
            volume: name.clone(),
            reason,
        };
        let link = claimed::path(&self.directory, volume).unwrap_or_default();
        if let Some(present) = self.shared_mount_at(&link) {
            if present.is_aborted() {
                self.leave(&present, &link, &volume.name)
                    .await
                    .map_err(|error| refused(error.to_string()))?;
            } else if blocking(move || present.require_usable())
                .await
                .flatten()
                .is_ok()
            {
                return Ok(());
            }
        }
        let begun = Instant::now();
        while let Err(error) = self.join(volume, &persistent, &link).await {
            if begun.elapsed() > SERVER_TIMEOUT {
                return Err(refused(format!(
                    "it is shared from the node {}, and {error}",
                    state_of(&persistent).node
                )));
            }
            tokio::time::sleep(MIN_POLL.max(begun.elapsed() / 10)).await;
            persistent = self.fetch_volume(&name).await.map_err(refused)?;
        }
        Ok(())
    }

    fn shared_mount_at(&self, link: &Path) -> Option<Mount> {
        self.context.shared_mounts().at(&claimed::target(link)?)
    }

    /// Mounts the volume if its server admits this node, applies the pod's fsGroup, and links the
    /// pod to it.
    async fn join(
        &self,
        volume: &Volume,
        persistent: &PersistentVolume,
        link: &Path,
    ) -> Result<(), BoxError> {
        let (context, state) = (&self.context, state_of(persistent));
        primary::may_mount(&state).map_err(|busy| format!("is {busy}"))?;
        let server = context
            .servers()
            .of(&state, &context.node.name)
            .filter(|it| it.nodes.contains(&context.node.name));
        let server = server.ok_or(
            "no NFS server there admits this node yet; see that node, and the claim's events",
        )?;
        let options = persistent
            .spec
            .as_ref()
            .and_then(|spec| spec.mount_options.as_deref())
            .unwrap_or_default();
        let (mounts, (flags, _)) = (
            context.shared_mounts(),
            mount_options::parse(options, image_mode(persistent)),
        );
        let mount = mounts.of(&state.name, server.address);
        let (provision, subnets) = (context.provision.clone(), context.runtime.pod_subnets());
        let mounted = mounts
            .ensure(&mount, flags, subnets, move || {
                provision.mounting.notify_one()
            })
            .await;
        mounted.map_err(|error| format!("cannot be mounted: {error}"))?;
        if !claimed::is_read_only(volume) {
            let (path, pod) = (mount.path(), self.pod.clone());
            blocking(move || ownership::give_shared_to_pod(&path, &pod)).await??;
        }
        Ok(mount.link(link.to_owned()).await?)
    }

    /// Ends all that has the aborted mount. The pod then begins again in a new sandbox, as its
    /// restart policy says.
    async fn leave(&self, aborted: &Mount, link: &Path, volume: &str) -> Result<(), BoxError> {
        let (runtime, uid) = (&self.context.runtime, spec::uid(&self.pod));
        let message = format!("The NFS server of volume {volume:?} has been stopped or replaced");
        self.events.pod_warning(
            "VolumeServerChanged",
            &format!("{message}, so the pod's containers are restarted"),
        );
        let grace = spec::grace_seconds(&self.pod, None);
        let deadline = later(Timestamp::now(), SignedDuration::from_secs(grace));
        let containers = runtime
            .containers(&ContainerFilter {
                pod_uid: Some(uid.to_owned()),
                ..Default::default()
            })
            .await?;
        let running = containers.iter().filter(|container| container.is_running());
        futures::future::try_join_all(
            running.map(|it| self.stop_container(&it.name, &it.id, deadline, &message)),
        )
        .await?;
        // This also ends a container that was being started meanwhile.
        for sandbox in runtime.sandboxes_of_pod(uid) {
            runtime.stop_sandbox(&sandbox.id).await?;
            self.references
                .link
                .send(Message::SandboxChanged(sandbox.id))
                .await;
        }
        let (aborted, link, directory) = (aborted.clone(), link.to_owned(), self.directory.clone());
        let unbind = move || -> io::Result<()> {
            sub_paths::release(&directory)?;
            local_mounts::release(&directory)?;
            aborted.unlink(&link)
        };
        Ok(blocking(unbind).await??)
    }

    /// Unmounts the shared volumes that no other pod has, while their servers still admit the node.
    /// A failure does not hold the pod up, because the agent removes unused mounts anyway.
    pub(super) async fn release_shared(&self) {
        for (volume, _) in claimed::claims(&self.pod) {
            let link = claimed::path(&self.directory, volume).unwrap_or_default();
            let Some(mount) = self.shared_mount_at(&link) else {
                continue;
            };
            let release = async {
                mount.unlink(&link)?;
                mount.release_if_unused(&self.context.directories()).await
            };
            if let Err(error) = release.await {
                tracing::warn!(volume = mount.volume, %error, "cannot unmount a shared volume yet");
            }
        }
    }
}
