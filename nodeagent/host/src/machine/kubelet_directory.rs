//! The agent's directory as pods know it.
//!
//! Published CSI drivers and backup agents mount `/var/lib/kubelet`. For pods that name stands for
//! the agent's directory, so their manifests apply as they stand, also with several nodes on one
//! machine. A node that is the machine also [has the directory itself](super::standard_paths).

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use keelson_files::mounts;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;

pub const NAME: &str = "/var/lib/kubelet";

/// What `path` means on the node whose agent has the directory `root`.
pub fn resolve(root: &Path, path: &Path) -> PathBuf {
    match path.strip_prefix(NAME) {
        Ok(rest) if !path.starts_with(root) => root.join(rest),
        _ => path.to_owned(),
    }
}

/// Whether two paths lead to one file or directory.
pub fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|found| identity(other) == Some(found))
}

/// The agent's directory, from one of its `pods/UID`.
pub fn of_pod(pod_directory: &Path) -> &Path {
    pod_directory.ancestors().nth(2).unwrap_or(pod_directory)
}

/// Lets mounts below `root` pass between the node and containers. Under systemd they do already.
/// Blocks.
pub fn share(root: &Path) -> io::Result<()> {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let root = &root.canonicalize()?;
    let table = mounts::read()?;
    let holder = mounts::holder(&table, root);
    if holder.is_some_and(|holder| holder.is_shared) {
        return Ok(());
    }
    if holder.is_none_or(|holder| holder.point != *root) {
        let covered = std::fs::File::open(root)?;
        mount(
            Some(root),
            root,
            None::<&str>,
            MsFlags::MS_BIND | MsFlags::MS_REC,
            None::<&str>,
        )?;
        // Volumes are mounted twice now, and the covered mounts would keep their pods' directories
        // for ever.
        let covered_path = PathBuf::from(format!("/proc/self/fd/{}", covered.as_raw_fd()));
        for point in mounts::read()?
            .into_iter()
            .map(|mount| mount.point)
            .filter(|point| point != root)
        {
            if let Ok(rest) = point.strip_prefix(root) {
                // Each is listed twice, and gone the second time.
                let _ = umount2(&covered_path.join(rest), MntFlags::MNT_DETACH);
            }
        }
    }
    Ok(mount(
        None::<&str>,
        root,
        None::<&str>,
        MsFlags::MS_SHARED | MsFlags::MS_REC,
        None::<&str>,
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kubelets_name_leads_to_the_agents_directory() {
        for (root, path, meant) in [
            ("/agent", "/var/lib/kubelet/plugins/", "/agent/plugins"),
            ("/agent", "/var/lib/kubelet", "/agent"),
            ("/agent", "/var/lib/kubelet2", "/var/lib/kubelet2"),
            (
                "/var/lib/kubelet/a",
                "/var/lib/kubelet/a/pods",
                "/var/lib/kubelet/a/pods",
            ),
        ] {
            assert_eq!(resolve(Path::new(root), Path::new(path)), Path::new(meant));
        }
    }
}
