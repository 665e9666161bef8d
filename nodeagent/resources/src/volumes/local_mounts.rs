//! Local PersistentVolumes where the kubelet mounts them:
//! `pods/UID/volumes/kubernetes.io~local-volume/NAME`.
//!
//! Velero mounts only `pods`, and looks for a volume there by that name, so a link leads it
//! nowhere. But `rm -r` goes through a mount, which is why pods have [links](super::claimed). So
//! the mounts are made only on a node where some pod has mounted `pods`.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use futures::StreamExt as _;
use keelson_files::Volatile;
use nix::mount::{MsFlags, mount};
use nodeagent_host::machine::kubelet_directory::{self, is_same};
use nodeagent_host::untrusted::{await_response, blocking_within, if_found};

use super::directories::links_in;
use super::unmounting::unmount_below;

/// The subdirectory of a pod's directory in which its local volumes are bind-mounted.
const MOUNTS_DIRECTORY: &str = "volumes/kubernetes.io~local-volume";
/// The subdirectory of a pod's directory that has a symlink to each of its local volumes, named
/// after the PersistentVolume.
const LINKS_DIRECTORY: &str = "local-volumes";
/// If this file exists in the agent's root directory, local volumes are bind-mounted into their
/// pods' directories.
const MARKER_FILE: &str = "mount-local-volumes";
/// How long a backup agent's start waits for the volumes of one pod.
const POD_TIMEOUT: Duration = Duration::from_secs(5);
/// How many pods have their local volumes bind-mounted concurrently.
const PARALLEL_PODS: usize = 16;

/// Records that the pod uses the local PersistentVolume `name` at `content`, and bind-mounts it if
/// the node has these mounts enabled. Blocks.
pub fn add(pod_directory: &Path, name: &str, content: &Path) -> io::Result<()> {
    let link = pod_directory.join(LINKS_DIRECTORY).join(name);
    if !link.is_symlink() {
        fs::create_dir_all(pod_directory.join(LINKS_DIRECTORY))?;
        std::os::unix::fs::symlink(content, link)?;
    }
    if kubelet_directory::of_pod(pod_directory)
        .join(MARKER_FILE)
        .exists()
    {
        mount_all(pod_directory)
    } else {
        Ok(())
    }
}

/// Bind-mounts the local volumes of all existing pods, and enables these mounts for future pods.
pub async fn mount_for_all_pods(root: &Path) -> io::Result<()> {
    if !root.join(MARKER_FILE).exists() {
        keelson_files::overwrite(root.join(MARKER_FILE), "")?;
    }
    let mount = |pod: io::Result<fs::DirEntry>| async move {
        let pod = pod?.path();
        for (link, _) in links_in(&pod.join(LINKS_DIRECTORY))? {
            await_response(&link, POD_TIMEOUT).await?;
        }
        let key = pod.join(LINKS_DIRECTORY).display().to_string();
        blocking_within(&key, POD_TIMEOUT, move || mount_all(&pod)).await?
    };
    let mounts = futures::stream::iter(fs::read_dir(root.join("pods"))?)
        .map(mount)
        .buffer_unordered(PARALLEL_PODS);
    mounts.collect::<Vec<_>>().await.into_iter().collect()
}

/// Locks the pod's directory until the returned file is dropped, because other pods' operations
/// mount its volumes too. Returns `None` if the directory is gone.
fn lock(pod_directory: &Path) -> io::Result<Option<fs::File>> {
    if_found(fs::File::open(pod_directory))?
        .map(|directory| directory.lock().map(|()| directory))
        .transpose()
}

/// Removes the symlinks and bind mounts of a pod's local volumes. Their data stays. Blocks.
pub fn release(pod_directory: &Path) -> io::Result<()> {
    let _lock = lock(pod_directory)?;
    Volatile.remove(&pod_directory.join(LINKS_DIRECTORY))?;
    unmount_below(&pod_directory.join(MOUNTS_DIRECTORY))
}

/// Bind-mounts each recorded local volume of one pod at the kubelet's path, replacing stale mounts.
fn mount_all(pod_directory: &Path) -> io::Result<()> {
    let _lock = lock(pod_directory)?;
    for link in if_found(fs::read_dir(pod_directory.join(LINKS_DIRECTORY)))?
        .into_iter()
        .flatten()
    {
        let link = link?;
        let (content, target) = (
            link.path(),
            pod_directory.join(MOUNTS_DIRECTORY).join(link.file_name()),
        );
        if is_same(&content, &target) {
            continue;
        }
        // The volume's directory may have been lost, or replaced by another.
        unmount_below(&target)?;
        if !content.is_dir() {
            // A backup must fail rather than find the volume empty.
            if_found(fs::remove_dir(&target))?;
            continue;
        }
        fs::create_dir_all(&target)?;
        mount(
            Some(&content),
            &target,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
        mount(
            None::<&str>,
            &target,
            None::<&str>,
            MsFlags::MS_SLAVE,
            None::<&str>,
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn volumes_are_mounted_once_a_pod_mounts_the_pods_and_keep_their_files() -> io::Result<()>
    {
        let directory = tempfile::tempdir()?;
        let root = directory.path();
        let (content, pods) = (
            root.join("disk"),
            ["pods/early", "pods/late"].map(|pod| root.join(pod)),
        );
        fs::create_dir(&content)?;
        fs::write(content.join("file"), "")?;
        let seen = || {
            pods.each_ref()
                .map(|pod| pod.join(MOUNTS_DIRECTORY).join("pv/file").exists())
        };

        add(&pods[0], "pv", &content)?;
        assert_eq!(seen(), [false, false]);
        mount_for_all_pods(root).await?;
        add(&pods[1], "pv", &content)?;
        assert_eq!(seen(), [true, true]);

        pods.iter().try_for_each(|pod| release(pod))?;
        mount_for_all_pods(root).await?;
        assert_eq!(
            (seen(), content.join("file").exists()),
            ([false, false], true)
        );
        Ok(())
    }
}
