//! Volumes: tokens are asked for, content is put together, directories are filled.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, PersistentVolume, Pod, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use keelson_client::local_volumes::{is_shared, node_of, state_of};
use keelson_client::storage::claim_behind;
use nodeagent_host::resources::quantity_value;
use nodeagent_host::untrusted;
use nodeagent_resources::csi::Wanted;
use nodeagent_resources::environment::Budget;
use nodeagent_resources::environment::fields::Surroundings;
use nodeagent_resources::volumes::payload::{self, Origin};
use nodeagent_resources::volumes::{claimed, directories, exclusive, local_mounts, provision};
use nodeagent_resources::{spec, volumes};
use nodeagent_runtime::Emptied;

use super::Job;
use crate::cgroups;
use crate::message::{ATTACHMENT_LIMIT, Done, Failure};

/// Where a volume's content comes from.
enum Source {
    /// The pod's spec describes the volume completely.
    Pod,
    /// The agent sets up this PersistentVolume itself.
    Claim(Box<PersistentVolume>),
    /// A CSI driver or another pod has already prepared the volume at this path.
    Ready(PathBuf),
    /// The volume is already set up for this pod.
    Settled,
}

/// Logs that a local volume could not be bind-mounted for backup agents. The pod does not need that
/// mount, so it starts anyway.
fn warn_of_missing_backup_mount(error: std::io::Error) {
    tracing::warn!(%error, "backup agents will not find a local volume in its pod's directory");
}

impl Job {
    /// Sets every volume up, or brings it up to date.
    pub(super) async fn mount_volumes(&self) -> Result<Done, Failure> {
        let declared = spec::spec(&self.pod).volumes.as_deref().unwrap_or_default();
        if declared.is_empty() {
            return Ok(Done::Nothing);
        }
        let (tokens, certificates, ()) =
            tokio::join!(self.tokens(), self.certificates(), self.references.synced());
        let tokens = tokens.inspect_err(|failure| {
            self.events.pod_warning("FailedMount", &failure.message);
        })?;
        self.mount_images(declared).await.inspect_err(|failure| {
            self.events.pod_warning("FailedMount", &failure.message);
        })?;
        let sources =
            futures::future::join_all(declared.iter().map(|volume| self.source(volume))).await;
        sources
            .iter()
            .filter_map(|source| source.as_ref().err())
            .try_for_each(|error| self.check_attachment_limit(error))?;
        let read = || -> Vec<_> {
            let ips = self.pod_ips();
            let origin = Origin {
                pod: &self.pod,
                sources: self.references.as_ref(),
                around: self.surroundings(&ips),
                tokens: &tokens,
            };
            let mut budget = Budget::for_volumes();
            let certificates = |volume: &Volume, index| {
                self.certificate_files(certificates.as_deref(), volume, index)
            };
            declared
                .iter()
                .map(|volume| origin.files_within(volume, &certificates, &mut budget))
                .collect()
        };
        let pod = self.pod.clone();
        let directory = self.directory.clone();
        let allocatable = self
            .context
            .node
            .allocatable
            .get("memory")
            .map(quantity_value);
        let memory = cgroups::of_pod(&pod)
            .memory_limit
            .into_iter()
            .chain(allocatable)
            .min();
        let write = move |contents: Vec<_>| {
            let declared = spec::spec(&pod).volumes.as_deref().unwrap_or_default();
            let mut failed = Vec::new();
            for ((volume, files), source) in declared.iter().zip(contents).zip(sources) {
                let outcome = source.and_then(|(source, local_name)| {
                    set_up_volume(&directory, &pod, volume, source, files, memory)?;
                    if let Some((name, path)) = local_name.zip(volumes::path(&directory, volume)) {
                        local_mounts::add(&directory, &name, &path)
                            .unwrap_or_else(warn_of_missing_backup_mount);
                    }
                    Ok(())
                });
                failed.extend(outcome.err().map(|error| error.to_string()));
            }
            failed
        };
        let failed = self
            .warn_if_slow("FailedMount", self.turns.take(read, write))
            .await?;
        let root = &self.context.node.root_dir;
        if declared
            .iter()
            .any(|volume| volumes::path(&self.directory, volume) == Some(root.join("pods")))
        {
            local_mounts::mount_for_all_pods(root)
                .await
                .unwrap_or_else(warn_of_missing_backup_mount);
        }
        for message in &failed {
            self.events.pod_warning("FailedMount", message);
        }
        match failed.into_iter().next() {
            None => Ok(Done::Nothing),
            Some(message) => Err(Failure::new(message)),
        }
    }

    /// Sets the volumes up again if one that the container mounts is gone, as after
    /// `k3s-killall.sh`. Fails if that does not bring it back.
    pub(super) async fn restore_volumes(&self, container: &Container) -> Result<(), Failure> {
        if self.find_gone_volume(container).await?.is_none() {
            return Ok(());
        }
        self.mount_volumes().await?;
        let Some(name) = self.find_gone_volume(container).await? else {
            return Ok(());
        };
        let message = format!("volume {name:?} has been unmounted on the node: delete the pod");
        self.events.pod_warning("FailedMount", &message);
        Err(Failure::because("CreateContainerError", message))
    }

    async fn find_gone_volume(&self, container: &Container) -> Result<Option<String>, Failure> {
        let (pod, directory) = (self.pod.clone(), self.directory.clone());
        let mounts = container.volume_mounts.clone().unwrap_or_default();
        super::blocking(move || {
            let declared = spec::spec(&pod).volumes.iter().flatten();
            let mut mounted = declared.filter(|it| mounts.iter().any(|own| own.name == it.name));
            let gone = mounted.find(|volume| volumes::is_gone(&directory, volume));
            gone.map(|volume| volume.name.clone())
        })
        .await
    }

    /// Rejects a pod that has not started if the node cannot attach its volume, so that its
    /// controller replaces it elsewhere.
    fn check_attachment_limit(&self, error: &volumes::Error) -> Result<(), Failure> {
        let is_pending = self
            .pod
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref())
            == Some("Pending");
        match error {
            volumes::Error::Driver { volume, reason, .. }
                if reason == nodeagent_resources::csi::LIMIT_REACHED && is_pending =>
            {
                let message = format!("{reason} unattached volumes=[{volume}]");
                self.events.pod_warning(ATTACHMENT_LIMIT, &message);
                Err(Failure::because(ATTACHMENT_LIMIT, message))
            }
            _ => Ok(()),
        }
    }

    /// Finds out where a volume's content comes from, and has its CSI driver, if any, publish it.
    /// Also returns the name of the PersistentVolume if that is a local one.
    async fn source(&self, volume: &Volume) -> Result<(Source, Option<String>), volumes::Error> {
        let csi = &self.context.csi;
        let Some(name) = claim_behind(spec::name(&self.pod), volume) else {
            self.check_responds(volume, self.external_path(volume))
                .await?;
            let Some(inline) = &volume.csi else {
                return Ok((Source::Pod, None));
            };
            return Ok((
                Source::Ready(
                    csi.provide(Wanted::inline(&self.pod, &volume.name, inline))
                        .await?,
                ),
                None,
            ));
        };
        // Applying fsGroup again would undo the modes that the pod's processes have set.
        let had_it = claimed::path(&self.directory, volume)
            .is_some_and(|link| claimed::target(&link).is_some());
        let persistent = self
            .persistent_volume(volume, &name, had_it)
            .await
            .map_err(|reason| {
                let claim = format!("{}/{name}", spec::namespace(&self.pod));
                volumes::Error::Claim {
                    volume: volume.name.clone(),
                    claim,
                    reason,
                }
            })?;
        if is_shared(&persistent) {
            let name = persistent.metadata.name.clone();
            Box::pin(self.mount_shared(volume, persistent)).await?;
            return Ok((Source::Settled, name));
        }
        self.check_responds(
            volume,
            claimed::path_on_node(&persistent).or_else(|| self.external_path(volume)),
        )
        .await?;
        self.ensure_directory(volume, &persistent).await?;
        if exclusive::applies_to(&persistent) {
            self.acquire(persistent.metadata.name.clone().unwrap_or_default(), had_it)
                .await?;
        }
        let is_local = persistent
            .spec
            .as_ref()
            .is_some_and(|spec| spec.local.is_some());
        let local_name = persistent.metadata.name.clone().filter(|_| is_local);
        let source =
            match Wanted::claimed(&self.pod, volume, self.references.claim(&name), &persistent) {
                Some(wanted) => Source::Ready(csi.provide(wanted).await?),
                None if had_it => Source::Settled,
                None => match self.shared_with_running_pod(&persistent).await {
                    Some(path) => Source::Ready(path),
                    None => Source::Claim(Box::new(persistent)),
                },
            };
        Ok((source, local_name))
    }

    async fn acquire(&self, volume: String, had_it: bool) -> Result<(), volumes::Error> {
        let (directory, name) = (self.directory.clone(), volume.clone());
        let acquired = untrusted::blocking(move || exclusive::acquire(&directory, &name, had_it))
            .await
            .flatten();
        acquired.map_err(|error| volumes::Error::Refused {
            volume,
            reason: error.to_string(),
        })
    }

    /// Creates or verifies the directory of a PersistentVolume that was provisioned on this node.
    /// This also runs for a pod that already had the volume, because its disk may no longer be
    /// mounted.
    async fn ensure_directory(
        &self,
        volume: &Volume,
        persistent: &PersistentVolume,
    ) -> Result<(), volumes::Error> {
        let provision = &self.context.provision;
        let directories = self.context.directories();
        if !directories.was_provisioned_here(persistent) {
            let uid = persistent.metadata.uid.as_deref().unwrap_or_default();
            if let Some(mark) =
                nodeagent_volumes::hand_made::awaited::find(&directories.folder(), uid)
            {
                let reason = format!(
                    "the volume waits for its data: finish `keelson restore`, or delete {} to use it as it is",
                    mark.display()
                );
                return Err(volumes::Error::Refused {
                    volume: volume.name.clone(),
                    reason,
                });
            }
            // Whatever this node has at that path is not the valid copy.
            let has_moved = state_of(persistent).moves.arrival.is_some();
            let Some(node) = node_of(persistent).filter(|_| has_moved) else {
                return Ok(());
            };
            let reason =
                format!("the volume has moved to {node}: create the pod again, without a nodeName");
            return Err(volumes::Error::Refused {
                volume: volume.name.clone(),
                reason,
            });
        }
        let Err(error) = provision
            .ensure_for_use(&self.context.client, &directories, persistent)
            .await
        else {
            return Ok(());
        };
        if matches!(error, provision::Error::Lost { .. }) {
            provision.missed.notify_one();
            // Without the link, a replacement directory counts as new to the pod and gets its
            // fsGroup.
            let _ = claimed::path(&self.directory, volume).map(std::fs::remove_file);
        }
        let volume = persistent.metadata.name.clone().unwrap_or_default();
        Err(volumes::Error::Refused {
            volume,
            reason: error.to_string(),
        })
    }

    /// Returns the path of a local volume if a running pod already uses it. As upstream
    /// (`pkg/volume/local`), only the first mount applies fsGroup: a database refuses files whose
    /// modes change under it.
    async fn shared_with_running_pod(&self, persistent: &PersistentVolume) -> Option<PathBuf> {
        let path = PathBuf::from(&persistent.spec.as_ref()?.local.as_ref()?.path);
        let sandboxes = self.context.runtime.sandboxes().await.ok()?;
        let mut running = sandboxes.iter().filter(|sandbox| sandbox.ready);
        running
            .any(|sandbox| {
                directories::links_of(&sandbox.directory).is_ok_and(|links| links.contains(&path))
            })
            .then_some(path)
    }

    /// Unmounts the pod's subPaths and local volumes, and releases its CSI volumes. [`Emptied`]
    /// proves that the pod has no process left.
    pub(super) async fn release_volumes(&self, _: &Emptied) -> Result<(), Failure> {
        let directory = self.directory.clone();
        let steps = [
            volumes::sub_paths::release,
            local_mounts::release,
            exclusive::release,
        ];
        let unbind = move || steps.iter().try_for_each(|release| release(&directory));
        let unbound = self
            .warn_if_slow("FailedUnMount", super::blocking(unbind))
            .await?;
        unbound.map_err(|error| {
            Failure::new(format!(
                "cannot unmount a subPath or a local volume: {error}"
            ))
        })?;
        Box::pin(self.release_shared()).await;
        let released = self.context.csi.release(spec::uid(&self.pod)).await;
        released
            .inspect_err(|why| self.events.pod_warning("FailedUnMount", why))
            .map_err(Failure::new)
    }

    /// Fetches the PersistentVolume bound to `claim`, and checks that the pod may use it. If the
    /// pod already had the volume (`had_it`), a terminating claim is accepted.
    async fn persistent_volume(
        &self,
        volume: &Volume,
        claim: &str,
        had_it: bool,
    ) -> Result<PersistentVolume, String> {
        let mut found = self.references.claim(claim).as_deref().cloned();
        if let Some(found) = &mut found {
            claimed::check_use(&self.pod, volume, found)?;
            if had_it {
                // A deleted claim waits for the pods that have it, and they go on as before.
                found.metadata.deletion_timestamp = None;
            }
        }
        let name = claimed::evaluate(found.as_ref(), claim)?;
        let volume = self.fetch_volume(&name).await?;
        claimed::confirm(&volume, &found.unwrap_or_default())?;
        Ok(volume)
    }

    pub(super) async fn fetch_volume(&self, name: &str) -> Result<PersistentVolume, String> {
        let api = self.context.client.all::<PersistentVolume>();
        let failed = |error| format!("failed to fetch PV {name:?} from API server: {error}");
        let Some((saved, autonomy)) = self
            .references
            .saved
            .as_ref()
            .zip(self.context.autonomy.as_ref())
        else {
            return api.get(name).await.map_err(failed);
        };
        let mut is_current = false;
        let request = async { api.get(name).await.inspect(|_| is_current = true) };
        let volume = Box::pin(saved.remember(&["volume", name], request))
            .await
            .map_err(failed)?;
        if !is_current && self.context.directories().was_provisioned_here(&volume) {
            return autonomy.own_volume(name);
        }
        Ok(volume)
    }

    /// Returns a service account token for each request in the pod's projected volumes.
    async fn tokens(&self) -> Result<BTreeMap<payload::TokenRequest, String>, Failure> {
        let mut tokens = BTreeMap::new();
        for request in payload::token_requests(&self.pod) {
            let token = match &self.references.saved {
                Some(saved) => {
                    Box::pin(self.context.tokens.get_or_saved(&self.pod, &request, saved)).await
                }
                None => self.context.tokens.get(&self.pod, &request).await,
            };
            let token = token.map_err(|error| {
                Failure::new(format!(
                    "MountVolume.SetUp failed for a projected volume : {error}"
                ))
            })?;
            tokens.insert(request, token);
        }
        Ok(tokens)
    }

    /// Returns the node's addresses for a hostNetwork pod, and otherwise those of the sandbox, if
    /// there is one.
    pub(super) fn pod_ips(&self) -> Vec<IpAddr> {
        if spec::is_host_network(&self.pod) {
            return self.context.node.ips.clone();
        }
        self.sandbox
            .as_ref()
            .map(|sandbox| sandbox.ips.clone())
            .unwrap_or_default()
    }

    /// Returns the downward API's inputs that are not in the Pod object: pod IPs, host IPs and the
    /// node's allocatable resources.
    pub(super) fn surroundings<'a>(&'a self, ips: &'a [IpAddr]) -> Surroundings<'a> {
        Surroundings {
            pod_ips: ips,
            host_ips: &self.context.node.ips,
            allocatable: &self.context.node.allocatable,
        }
    }
}

/// Sets up one volume in the pod's `directory` from its source. `memory` caps a memory-backed
/// emptyDir, in bytes. Blocks.
fn set_up_volume(
    directory: &Path,
    pod: &Pod,
    volume: &Volume,
    source: Source,
    files: Option<payload::Files>,
    memory: Option<i64>,
) -> Result<(), volumes::Error> {
    match source {
        Source::Pod => volumes::set_up(directory, pod, &cap_memory_volume(volume, memory), files),
        Source::Claim(persistent) => {
            let link = claimed::path(directory, volume).unwrap_or_default();
            let name = persistent.metadata.name.as_deref().unwrap_or_default();
            claimed::set_up_existing(&link, pod, &persistent).map_err(|problem| problem.of(name))
        }
        Source::Ready(target) => volumes::lead_to(directory, volume, &target),
        Source::Settled => Ok(()),
    }
}

/// Returns a copy of the volume in which a memory-backed emptyDir is limited to `memory` bytes,
/// because processes size their work by the free space that they see.
fn cap_memory_volume(volume: &Volume, memory: Option<i64>) -> Volume {
    let mut volume = volume.clone();
    if let Some(source) = volume
        .empty_dir
        .as_mut()
        .filter(|source| source.medium.as_deref() == Some("Memory"))
    {
        let asked = source
            .size_limit
            .as_ref()
            .map(quantity_value)
            .filter(|size| *size > 0);
        source.size_limit = asked
            .into_iter()
            .chain(memory)
            .min()
            .map(|bytes| Quantity(bytes.to_string()));
    }
    volume
}
