//! Mount points inside the volumes that the agent writes: ConfigMaps, Secrets, projected volumes
//! and the downward API.
//!
//! These volumes are mounted read-only, so the runtime cannot create the mount point of another
//! volume in them. The agent creates it, as upstream does.

use std::collections::{HashMap, HashSet};
use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path};

use nodeagent_runtime::Mount;

use super::sub_paths::make_directory;

/// Creates the mount points for those of `all` that lie directly inside such a volume. `written`
/// has the indices of the mounts that show the whole of one. Blocks.
pub(super) fn create_mount_points(all: &[Mount], written: &HashSet<usize>) -> io::Result<()> {
    let by_destination: HashMap<&Path, usize> = all
        .iter()
        .map(|mount| &*mount.destination)
        .zip(0..)
        .collect();
    // The kernel takes no longer path.
    for inner in all
        .iter()
        .filter(|inner| inner.destination.as_os_str().len() < nix::libc::PATH_MAX as usize)
    {
        let nearest = inner
            .destination
            .ancestors()
            .skip(1)
            .find_map(|above| by_destination.get(above));
        let Some(outer) = nearest
            .filter(|index| written.contains(index))
            .map(|index| &all[*index])
        else {
            continue;
        };
        let Ok(below) = inner.destination.strip_prefix(&outer.destination) else {
            continue;
        };
        // Names that begin with two dots belong to the sets of files.
        let is_plain = |part| matches!(part, Component::Normal(name) if !name.as_encoded_bytes().starts_with(b".."));
        if below.components().all(is_plain) && inner.source.is_dir() {
            create_below(&outer.source, below)?;
        }
    }
    Ok(())
}

fn create_below(volume: &Path, below: &Path) -> io::Result<()> {
    let mut path = volume.canonicalize()?;
    for part in below.components() {
        path.push(part);
        // A link leads into the current set of files, which an update replaces.
        if path.is_symlink() {
            break;
        }
        match make_directory(&path, Permissions::from_mode(0o755)) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
