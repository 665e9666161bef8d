//! What only a closer look at a running container finds: a tag that has moved on, a SIGTERM that
//! would not arrive, and a volume at the wrong path.

use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use keelson_grpc::observation::examine_response::Container as Examined;
use nix::sys::signal::Signal;
use nodeagent_host::untrusted;
use nodeagent_images::registries::pull_secrets;
use nodeagent_images::registries::reference::Reference;
use nodeagent_pods::context::Context;
use nodeagent_pods::state_file;
use nodeagent_resources::{spec, volumes};
use nodeagent_runtime::Container;

use super::volumes::{Mount, misplaced};

/// The API server waits for three seconds.
const TIMEOUT: Duration = Duration::from_secs(1);

pub async fn examine(context: &Context, pod: &Pod, container: Container) -> Examined {
    let pid = container.pid;
    let (digest, volume, processes) = tokio::join!(
        tokio::time::timeout(TIMEOUT, newer_digest(context, pod, &container)),
        tokio::time::timeout(TIMEOUT, empty_volume(context, pod, &container)),
        keelson_process::spawn_blocking(move || swallowed_signal(pid)),
    );
    let (deaf_process, waiting_child) = processes.ok().flatten().unwrap_or_default();
    let (empty_mount, written, hides_files) = volume.ok().flatten().unwrap_or_default();
    Examined {
        name: container.name,
        newer_digest: digest.ok().flatten().unwrap_or_default(),
        deaf_process,
        waiting_child,
        empty_mount,
        written_directory: written.unwrap_or_default().to_string_lossy().into_owned(),
        hides_files,
    }
}

async fn empty_volume(
    context: &Context,
    pod: &Pod,
    container: &Container,
) -> Option<(String, Option<PathBuf>, bool)> {
    let (asked, _) = spec::find_container(pod, &container.name)?;
    let directory = state_file::directory(&context.node.root_dir, spec::uid(pod));
    let mounts = asked.volume_mounts.iter().flatten().filter_map(|mount| {
        let volume = spec::spec(pod)
            .volumes
            .iter()
            .flatten()
            .find(|it| it.name == mount.name)?;
        let is_claim = volume.persistent_volume_claim.is_some();
        let source =
            volumes::path(&directory, volume).filter(|_| is_claim || volume.empty_dir.is_some())?;
        Some(Mount {
            path: mount.mount_path.clone(),
            source,
            is_claim,
        })
    });
    let mounts = Some(Vec::from_iter(mounts)).filter(|mounts| !mounts.is_empty())?;
    for mount in &mounts {
        if mount.is_claim {
            untrusted::await_response(&mount.source, TIMEOUT)
                .await
                .ok()?;
        }
    }
    let (layers, key) = (
        context.runtime.layers(&container.id).await.ok()?,
        format!("the volumes of {}/{}", spec::uid(pod), container.name),
    );
    untrusted::blocking_within(&key, TIMEOUT, move || misplaced(mounts, layers))
        .await
        .ok()?
}

async fn newer_digest(context: &Context, pod: &Pod, container: &Container) -> Option<String> {
    let (asked, _) = spec::find_container(pod, &container.name)?;
    let reference = Reference::parse(&container.image)
        .ok()
        .filter(|it| it.digest.is_none())?;
    // An image that was loaded from a file has no digest of a registry.
    let (_, running) = container.image_id.split_once('@')?;
    if asked.image_pull_policy.as_deref() == Some("Never")
        || nodeagent_images::is_pushed_image(&container.image_id)
    {
        return None;
    }
    let (references, namespace) = (&context.references, spec::namespace(pod));
    let names = spec::spec(pod)
        .image_pull_secrets
        .iter()
        .flatten()
        .map(|it| it.name.clone());
    let informers = references.informers(&references.secrets, namespace, names.collect());
    let secrets: Vec<_> = informers
        .iter()
        .filter_map(|(name, informer)| informer.get(namespace, name))
        .collect();
    let mut credentials = pull_secrets::for_image(&reference, secrets.iter().map(AsRef::as_ref));
    credentials.extend(
        context
            .runtime
            .own_credentials(&reference.repository())
            .await,
    );
    context
        .runtime
        .current_digest(&reference.to_string(), &credentials)
        .await
        .filter(|digest| digest != running)
}

struct Process {
    name: String,
    parent: u32,
    handles_sigterm: bool,
}

impl Process {
    /// From `/proc/PID/status`, in which the kernel escapes the name's line breaks.
    fn parse(status: &str) -> Option<Process> {
        let field = |name: &str| {
            status
                .lines()
                .find_map(|line| Some(line.strip_prefix(name)?.trim()))
        };
        let handled = u64::from_str_radix(field("SigCgt:")?, 16).ok()?;
        Some(Process {
            name: field("Name:")?.to_owned(),
            parent: field("PPid:")?.parse().ok()?,
            handles_sigterm: handled >> (Signal::SIGTERM as u32 - 1) & 1 == 1,
        })
    }

    fn read(pid: u32) -> Option<Process> {
        Process::parse(&std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?)
    }
}

/// A shell that is the first process gets no signal for which it has no trap. An init such as tini
/// has no handler either, as it waits for signals.
fn swallowed_signal(pid: u32) -> Option<(String, String)> {
    let first = Process::read(pid).filter(|it| !it.handles_sigterm && it.name.ends_with("sh"))?;
    let pids = std::fs::read_dir("/proc")
        .ok()?
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let child = pids
        .filter_map(Process::read)
        .find(|it| it.parent == pid && it.handles_sigterm)?;
    Some((first.name, child.name))
}
