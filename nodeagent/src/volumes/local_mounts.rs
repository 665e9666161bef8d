//! Local PersistentVolumes where the kubelet mounts them: `pods/UID/volumes/kubernetes.io~local-volume/NAME`.
//!
//! Velero mounts only `pods`, and looks for a volume there by that name, so a link leads it nowhere. But `rm -r` goes through a mount,
//! which is why pods have [links](super::claimed). So the mounts are made only on a node where some pod has mounted `pods`.

use std::path::Path;
use std::{fs, io};

use keelson_files::Volatile;
use nix::mount::{MsFlags, mount};
use parking_lot::Mutex;

use super::tmpfs::unmount_below;
use crate::machine::kubelet_directory::{self, is_same};
use crate::untrusted::if_found;

const MOUNTS: &str = "volumes/kubernetes.io~local-volume";
/// In a pod's directory: a link to each of its local volumes, by the PersistentVolume's name.
const NAMES: &str = "local-volumes";
/// In the agent's directory: the mounts are wanted.
const MARK: &str = "mount-local-volumes";

/// A pod's volumes are mounted by its own work and by that of other pods.
static TURN: Mutex<()> = Mutex::new(());

/// Notes that the pod has the PersistentVolume `name` at `content`. Blocks.
pub fn add(pod_directory: &Path, name: &str, content: &Path) -> io::Result<()> {
    let link = pod_directory.join(NAMES).join(name);
    if !link.is_symlink() {
        fs::create_dir_all(pod_directory.join(NAMES))?;
        std::os::unix::fs::symlink(content, link)?;
    }
    if kubelet_directory::of_pod(pod_directory).join(MARK).exists() { mount_all(pod_directory) } else { Ok(()) }
}

/// Mounts the volumes of all pods, from now on, if `host_path` is the directory of the pods. Blocks.
pub fn mount_for(root: &Path, host_path: &Path) -> io::Result<()> {
    if host_path != root.join("pods") {
        return Ok(());
    }
    if !root.join(MARK).exists() {
        keelson_files::overwrite(root.join(MARK), "")?;
    }
    fs::read_dir(host_path)?.map(|pod| mount_all(&pod?.path())).fold(Ok(()), io::Result::and)
}

/// Blocks.
pub fn release(pod_directory: &Path) -> io::Result<()> {
    let _turn = TURN.lock();
    Volatile.remove(&pod_directory.join(NAMES))?;
    unmount_below(&pod_directory.join(MOUNTS))
}

fn mount_all(pod_directory: &Path) -> io::Result<()> {
    let _turn = TURN.lock();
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

    #[test]
    fn volumes_are_mounted_once_a_pod_mounts_the_pods_and_keep_their_files() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let root = directory.path();
        let (content, pods) = (root.join("disk"), ["pods/early", "pods/late"].map(|pod| root.join(pod)));
        fs::create_dir(&content)?;
        fs::write(content.join("file"), "")?;
        let seen = || pods.each_ref().map(|pod| pod.join(MOUNTS).join("pv/file").exists());

        add(&pods[0], "pv", &content)?;
        mount_for(root, &root.join("plugins"))?;
        assert_eq!(seen(), [false, false]);
        mount_for(root, &root.join("pods/"))?;
        add(&pods[1], "pv", &content)?;
        assert_eq!(seen(), [true, true]);

        pods.iter().try_for_each(|pod| release(pod))?;
        mount_for(root, &root.join("pods"))?;
        assert_eq!((seen(), content.join("file").exists()), ([false, false], true));
        Ok(())
    }
}
