//! Local PersistentVolumes where the kubelet mounts them: `pods/UID/volumes/kubernetes.io~local-volume/NAME`.
//!
//! Velero mounts only `pods`, and looks for a volume there by that name, so a link leads it nowhere. But `rm -r` goes through a mount,
//! which is why pods have [links](super::claimed). So the mounts are made only on a node where some pod has mounted `pods`.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use futures::StreamExt as _;
use keelson_files::Volatile;
use nix::mount::{MsFlags, mount};

use super::directories::links_in;
use super::tmpfs::unmount_below;
use crate::machine::kubelet_directory::{self, is_same};
use crate::untrusted::{await_response, blocking_within, if_found};

const MOUNTS: &str = "volumes/kubernetes.io~local-volume";
/// In a pod's directory: a link to each of its local volumes, by the PersistentVolume's name.
const NAMES: &str = "local-volumes";
/// In the agent's directory: the mounts are wanted.
const MARK: &str = "mount-local-volumes";
/// How long a backup agent's start waits for the volumes of one pod.
const POD_TIMEOUT: Duration = Duration::from_secs(5);
const PARALLEL_PODS: usize = 16;

/// Notes that the pod has the PersistentVolume `name` at `content`. Blocks.
pub fn add(pod_directory: &Path, name: &str, content: &Path) -> io::Result<()> {
    let link = pod_directory.join(NAMES).join(name);
    if !link.is_symlink() {
        fs::create_dir_all(pod_directory.join(NAMES))?;
        std::os::unix::fs::symlink(content, link)?;
    }
    if kubelet_directory::of_pod(pod_directory).join(MARK).exists() { mount_all(pod_directory) } else { Ok(()) }
}

/// Mounts the volumes of all pods, from now on.
pub async fn mount_for_all_pods(root: &Path) -> io::Result<()> {
    if !root.join(MARK).exists() {
        keelson_files::overwrite(root.join(MARK), "")?;
    }
    let mount = |pod: io::Result<fs::DirEntry>| async move {
        let pod = pod?.path();
        for (link, _) in links_in(&pod.join(NAMES))? {
            await_response(&link, POD_TIMEOUT).await?;
        }
        let key = pod.join(NAMES).display().to_string();
        blocking_within(&key, POD_TIMEOUT, move || mount_all(&pod)).await?
    };
    let mounts = futures::stream::iter(fs::read_dir(root.join("pods"))?).map(mount).buffer_unordered(PARALLEL_PODS);
    mounts.collect::<Vec<_>>().await.into_iter().collect()
}

/// A pod's volumes are mounted by its own work and by that of other pods. The lock is held until the file is dropped.
fn lock(pod_directory: &Path) -> io::Result<Option<fs::File>> {
    if_found(fs::File::open(pod_directory))?.map(|directory| directory.lock().map(|()| directory)).transpose()
}

/// Blocks.
pub fn release(pod_directory: &Path) -> io::Result<()> {
    let _lock = lock(pod_directory)?;
    Volatile.remove(&pod_directory.join(NAMES))?;
    unmount_below(&pod_directory.join(MOUNTS))
}

fn mount_all(pod_directory: &Path) -> io::Result<()> {
    let _lock = lock(pod_directory)?;
    for link in if_found(fs::read_dir(pod_directory.join(NAMES)))?.into_iter().flatten() {
        let link = link?;
        let (content, target) = (link.path(), pod_directory.join(MOUNTS).join(link.file_name()));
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
        mount(Some(&content), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        mount(None::<&str>, &target, None::<&str>, MsFlags::MS_SLAVE, None::<&str>)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn volumes_are_mounted_once_a_pod_mounts_the_pods_and_keep_their_files() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let root = directory.path();
        let (content, pods) = (root.join("disk"), ["pods/early", "pods/late"].map(|pod| root.join(pod)));
        fs::create_dir(&content)?;
        fs::write(content.join("file"), "")?;
        let seen = || pods.each_ref().map(|pod| pod.join(MOUNTS).join("pv/file").exists());

        add(&pods[0], "pv", &content)?;
        assert_eq!(seen(), [false, false]);
        mount_for_all_pods(root).await?;
        add(&pods[1], "pv", &content)?;
        assert_eq!(seen(), [true, true]);

        pods.iter().try_for_each(|pod| release(pod))?;
        mount_for_all_pods(root).await?;
        assert_eq!((seen(), content.join("file").exists()), ([false, false], true));
        Ok(())
    }
}
