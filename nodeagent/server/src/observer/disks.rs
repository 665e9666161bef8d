//! The node's disks and the pods' volumes that are full or have failed.
//!
//! Nothing is written to find that out: a write to a frozen file system would keep the agent from
//! ever exiting.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use k8s_openapi::api::core::v1::{Pod, Volume};
use keelson_files::mounts::{self, Mount};
use keelson_grpc::observation::Strain;
use keelson_grpc::observation::strain::Kind;
use nix::sys::stat::{major, minor};
use nix::sys::statvfs::{FsFlags, Statvfs, statvfs};
use nodeagent_host::untrusted::{await_response, blocking_within};
use nodeagent_pods::context::Context;
use nodeagent_pods::state_file;
use nodeagent_resources::{spec, volumes};

const FULL_PERCENT: u64 = 98;
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Directories that are measured at once.
const PARALLEL: usize = 16;

#[derive(Default)]
struct Directory {
    path: PathBuf,
    /// The UID of the pod and the name of its volume. Both are empty for a directory of the node.
    pod_uid: String,
    name: String,
    may_have_server: bool,
    /// Nobody can have meant it to be read-only.
    is_written: bool,
}

/// Also returns whether all file systems have responded.
pub async fn strains(context: &Context, pods: &[Arc<Pod>]) -> Option<(Vec<Strain>, bool)> {
    let mut directories = of_node(context).await;
    // A disk that has failed takes containerd with it, and has to be reported all the same.
    let of_pods = of_pods(context, pods).await;
    let has_pods = of_pods.is_some();
    directories.extend(of_pods.into_iter().flatten());
    let (count, deadline) = (directories.len(), tokio::time::sleep(TIMEOUT));
    let readings = stream::iter(directories)
        .enumerate()
        .map(|(index, it)| async move { (index, read(&it).await, it) });
    let mut readings: Vec<_> = readings
        .buffer_unordered(PARALLEL)
        .take_until(deadline)
        .collect()
        .await;
    readings.sort_by_key(|(index, ..)| *index);
    let has_all = has_pods && readings.len() == count;

    let (mounts, mut disks, mut strains) = (mounts::read().ok()?, Vec::new(), Vec::new());
    for (
        _,
        reading,
        Directory {
            path,
            pod_uid,
            name,
            is_written,
            ..
        },
    ) in readings
    {
        let (device, found) = match reading {
            Ok((device, status)) => (
                Some(device),
                evaluate(&status, is_written, has_failed(&mounts, device)),
            ),
            // XFS fails every call once it has shut down.
            Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => {
                (None, Some((Kind::VolumeFailed, 0, 0)))
            }
            Err(_) => continue,
        };
        if pod_uid.is_empty() {
            disks.push((device, path.display().to_string()));
        }
        let disk = disks
            .iter()
            .find(|(own, _)| *own == device)
            .map(|(_, disk)| disk.clone())
            .unwrap_or_default();
        let strain = found.map(|(kind, amount, total)| Strain {
            kind: kind.into(),
            pod_uid,
            name,
            amount,
            total,
            disk,
        });
        strains.extend(strain);
    }
    Some((strains, has_all))
}

async fn of_node(context: &Context) -> Vec<Directory> {
    let runtime = &context.runtime;
    let own = |path: &Path| Directory {
        path: path.to_owned(),
        is_written: true,
        ..Directory::default()
    };
    let mut all = Vec::from(
        [
            &context.node.root_dir,
            runtime.state_directory(),
            runtime.log_directory(),
        ]
        .map(own),
    );
    all.extend(runtime.image_directory().await.map(own));
    all.push(Directory {
        may_have_server: true,
        ..own(&context.directories().folder())
    });
    all
}

async fn of_pods(context: &Context, pods: &[Arc<Pod>]) -> Option<Vec<Directory>> {
    let mut all = Vec::new();
    for sandbox in context
        .runtime
        .sandboxes()
        .await
        .ok()?
        .into_iter()
        .filter(|sandbox| sandbox.ready)
    {
        let Some(pod) = pods.iter().find(|pod| spec::uid(pod) == sandbox.pod.uid) else {
            continue;
        };
        let directory = state_file::directory(&context.node.root_dir, &sandbox.pod.uid);
        let own = |name: &str, path| Directory {
            path,
            pod_uid: sandbox.pod.uid.clone(),
            name: name.to_owned(),
            ..Directory::default()
        };
        all.push(own("/dev/shm", context.runtime.shared_memory(&sandbox.id)));
        for volume in spec::spec(pod).volumes.iter().flatten() {
            let is_in_memory = volume
                .empty_dir
                .as_ref()
                .is_some_and(|it| it.medium.as_deref() == Some("Memory"));
            let is_claimed = volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();
            let may_have_server = is_claimed || volume.nfs.is_some() || volume.csi.is_some();
            if let Some(path) =
                volumes::path(&directory, volume).filter(|_| is_in_memory || may_have_server)
            {
                let is_written = is_local(&path) && is_mounted_for_writing(pod, volume);
                all.push(Directory {
                    may_have_server,
                    is_written,
                    ..own(&volume.name, path)
                });
            }
        }
    }
    Some(all)
}

/// A local volume is a link. Others are mounts, which their PersistentVolume may make read-only.
/// Unlike `stat`, listing the parent does not reach the server of such a mount.
fn is_local(path: &Path) -> bool {
    let mut entries = path
        .parent()
        .into_iter()
        .flat_map(std::fs::read_dir)
        .flatten()
        .flatten();
    entries
        .any(|entry| entry.path() == path && entry.file_type().is_ok_and(|kind| kind.is_symlink()))
}

fn is_mounted_for_writing(pod: &Pod, volume: &Volume) -> bool {
    let mut mounts = spec::app_containers(pod)
        .iter()
        .flat_map(|container| container.volume_mounts.iter().flatten());
    volume
        .persistent_volume_claim
        .as_ref()
        .is_none_or(|claim| claim.read_only != Some(true))
        && mounts.any(|mount| mount.name == volume.name && mount.read_only != Some(true))
}

/// Returns the device and the status of a directory's file system.
async fn read(directory: &Directory) -> io::Result<(u64, Statvfs)> {
    if directory.may_have_server {
        await_response(&directory.path, Duration::MAX).await?;
    }
    let (key, inside) = (
        format!("the file system of {}", directory.path.display()),
        directory.path.join("."),
    );
    blocking_within(&key, Duration::MAX, move || {
        Ok((inside.metadata()?.dev(), statvfs(&inside)?))
    })
    .await?
}

/// After an error, ext4 no longer sets the read-only flag. Since Linux 6.15 its options tell.
fn has_failed(mounts: &[Mount], device: u64) -> bool {
    let device = format!("{}:{}", major(device), minor(device));
    let mount = mounts.iter().find(|mount| mount.device == device);
    mount.is_some_and(|mount| {
        mount
            .options
            .iter()
            .any(|option| matches!(option.as_str(), "emergency_ro" | "shutdown"))
    })
}

fn evaluate(status: &Statvfs, is_written: bool, has_failed: bool) -> Option<(Kind, u64, u64)> {
    if has_failed || status.flags().contains(FsFlags::ST_RDONLY) {
        return (has_failed || is_written).then_some((Kind::VolumeFailed, 0, 0));
    }
    let (size, free) = (
        status.blocks() * status.fragment_size(),
        status.blocks_available() * status.fragment_size(),
    );
    let limits = [
        (Kind::VolumeBytes, size, free),
        (Kind::VolumeInodes, status.files(), status.files_available()),
    ];
    let (kind, total, free) = limits
        .into_iter()
        .find(|(_, total, free)| *total > 0 && *free <= total / 100 * (100 - FULL_PERCENT))?;
    Some((kind, total - free, total))
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::makedev;

    use super::*;

    #[test]
    fn only_the_options_of_the_device_itself_tell_of_a_failure() {
        let mounts = "30 1 7:1 / /shutdown rw - ext4 /dev/loop1 rw,errors=remount-ro\n\
                      31 1 7:10 / /b rw - ext4 /dev/loop10 rw,errors=remount-ro,emergency_ro\n";
        assert_eq!(
            [1, 10, 2]
                .map(|minor| has_failed(&mounts::parse(mounts.as_bytes()), makedev(7, minor))),
            [false, true, false]
        );
    }
}
