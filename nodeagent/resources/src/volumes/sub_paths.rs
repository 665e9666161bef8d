//! A subPath is checked by its name, and another container of the pod may put a link in its place a
//! moment later. So what was checked is opened without following links, and bound to a path that no
//! pod can reach.

use std::fs::{self, File, Permissions};
use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::Container;
use nix::mount::{MsFlags, mount};
use nodeagent_host::untrusted::Handle;
use nodeagent_runtime::{Mount, MountPropagation};

use super::unmounting::unmount_below;

/// The subdirectory of a pod's directory that holds the bind mounts of its subPaths.
const FOLDER: &str = "volume-subpaths";

/// Creates a directory with exactly this mode, without following symlinks in its path.
pub(super) fn make_directory(path: &Path, mode: Permissions) -> io::Result<()> {
    let above = Handle::open_without_symlinks(path.parent().unwrap_or(path))?;
    fs::create_dir(above.path().join(path.file_name().unwrap_or_default()))?;
    let made = Handle::open_without_symlinks(path)?;
    fs::set_permissions(made.path(), mode)
}

/// Bind-mounts each subPath at a path that no pod can reach, and makes that the mount's source, so
/// that a symlink cannot be swapped in later. `mounts` must be in the order of the container's
/// volumeMounts. Blocks.
pub fn pin(pod_directory: &Path, container: &Container, mounts: &mut [Mount]) -> io::Result<()> {
    let home = pod_directory.join(FOLDER).join(&container.name);
    unmount_below(&home)?;
    // The previous instance may have had other subPaths, and a copy of a running node has their
    // files here.
    nodeagent_host::untrusted::remove_tree(&home)?;
    for (number, (asked, one)) in container
        .volume_mounts
        .iter()
        .flatten()
        .zip(mounts)
        .enumerate()
    {
        if asked
            .sub_path
            .iter()
            .chain(&asked.sub_path_expr)
            .all(String::is_empty)
        {
            continue;
        }
        let (held, directory) = (
            Handle::open_without_symlinks(&one.source)?,
            home.join(number.to_string()),
        );
        fs::create_dir_all(&home)?;
        if held.metadata().is_dir() {
            fs::create_dir(&directory)
        } else {
            File::create_new(&directory).map(drop)
        }?;
        mount(
            Some(&held.path()),
            &directory,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )?;
        if one.propagation != MountPropagation::Bidirectional {
            mount(
                None::<&str>,
                &directory,
                None::<&str>,
                MsFlags::MS_SLAVE,
                None::<&str>,
            )?;
        }
        one.source = directory;
    }
    Ok(())
}

/// Unmounts the pod's subPaths. Call this before a CSI driver unpublishes a volume, because they
/// would keep its disk mounted. Blocks.
pub fn release(pod_directory: &Path) -> io::Result<()> {
    unmount_below(&pod_directory.join(FOLDER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_that_came_after_the_check_is_not_followed() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().canonicalize().expect("its path");
        fs::create_dir_all(root.join("real/below")).expect("made");
        std::os::unix::fs::symlink("real", root.join("link")).expect("linked");
        let opened = ["real/below", "link", "link/below"]
            .map(|path| Handle::open_without_symlinks(&root.join(path)).is_ok());
        assert_eq!(opened, [true, false, false]);
    }
}
