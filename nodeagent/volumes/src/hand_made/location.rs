//! Finds the directory of a hand-made volume, and refuses a path that is not safe to read or to
//! fill as root.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::UNIX_EPOCH;

use keelson_volumes::lineage::Lineage;
use nix::sys::statfs::{self, FsType};

use crate::untrusted::{Handle, if_found};

/// The number of symlinks that one path may lead through, as in Linux.
const MAX_SYMLINKS: usize = 40;
/// The file systems whose files are interfaces of the kernel, and hold no data.
const KERNEL_FILE_SYSTEMS: [FsType; 4] = [
    statfs::PROC_SUPER_MAGIC,
    statfs::SYSFS_MAGIC,
    statfs::CGROUP_SUPER_MAGIC,
    statfs::CGROUP2_SUPER_MAGIC,
];

/// Where the path of a hand-made volume leads.
pub struct Location {
    /// The path without symlinks.
    pub path: PathBuf,
    /// The directory, or `None` if it does not exist.
    pub directory: Option<Handle>,
    /// The closest directory above it that exists.
    pub above: Handle,
}

impl Location {
    /// Resolves and checks the path of a PersistentVolume. `folder` has the node's provisioned
    /// volumes.
    pub fn find(path: &str, folder: &Path) -> io::Result<Location> {
        let found = || {
            let resolved = resolve(path.as_ref())?;
            let own = folder
                .ancestors()
                .find_map(|nearest| nearest.canonicalize().ok());
            if own.is_some_and(|own| own.starts_with(&resolved)) {
                return Err(io::Error::other("it contains the node's own files"));
            }
            let above = resolved
                .ancestors()
                .skip(1)
                .find(|above| above.exists())
                .unwrap_or("/".as_ref());
            let above = Handle::open_without_symlinks(above)?;
            let directory = if_found(Handle::open_without_symlinks(&resolved))?;
            let nearest = directory.as_ref().unwrap_or(&above);
            if !nearest.metadata().is_dir() {
                return Err(io::Error::other("it is not a directory"));
            }
            let is_devices = resolved == Path::new("/dev");
            if is_devices
                || KERNEL_FILE_SYSTEMS.contains(&statfs::fstatfs(nearest)?.filesystem_type())
            {
                return Err(io::Error::other("it is in a file system of the kernel"));
            }
            Ok(Location {
                path: resolved,
                directory,
                above,
            })
        };
        found().map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot use the path {path:.300}: {error}"),
            )
        })
    }

    /// Returns the lineage of the directory's backups. It follows from the directory's inode, so
    /// nothing has to be recorded there.
    ///
    /// A directory that was created anew, or the mount point of a disk that is not mounted, has
    /// another lineage. Its backups therefore do not replace the last one of the earlier directory.
    pub fn lineage(&self) -> Option<Lineage> {
        let metadata = self.directory.as_ref()?.metadata();
        let birth = metadata
            .created()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok())
            .unwrap_or_default();
        // The ID 0 stands for copies without a record.
        Some(Lineage::new(
            (metadata.ino().rotate_left(32) ^ birth.as_nanos() as u64).max(1),
        ))
    }
}

/// Returns the path without symlinks. Its end need not exist.
///
/// A symlink is followed only if root owns it, in a directory to which only root can write. Another
/// one may be a pod's, and would make the copier read or fill any directory of the machine.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    if !path.is_absolute() || path.components().any(|step| step == Component::ParentDir) {
        return Err(io::Error::other("it is not absolute, or has `..` in it"));
    }
    let reversed = |path: &Path| Vec::from_iter(path.iter().rev().map(OsString::from));
    let (mut resolved, mut steps, mut symlinks) = (PathBuf::from("/"), reversed(path), 0);
    while let Some(step) = steps.pop() {
        if step == ".." {
            resolved.pop();
            continue;
        }
        let next = PathBuf::from_iter(resolved.join(step).components());
        let Some(link) = if_found(next.symlink_metadata())?.filter(|found| found.is_symlink())
        else {
            resolved = next;
            continue;
        };
        let parent = resolved.metadata()?;
        if link.uid() != 0 || parent.uid() != 0 || parent.mode() & 0o022 != 0 {
            return Err(io::Error::other(format!(
                "others than root can change the symlink {}",
                next.display()
            )));
        }
        symlinks += 1;
        if symlinks > MAX_SYMLINKS {
            return Err(nix::errno::Errno::ELOOP.into());
        }
        steps.extend(reversed(&next.read_link()?));
    }
    Ok(resolved)
}
