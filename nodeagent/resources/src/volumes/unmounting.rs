//! Unmounts what is below a pod's directory.
//!
//! The mount table grows with the node's pods, and the kernel is slow to print it. Most pods have a
//! few dozen files outside their mounts, so a walk finds those sooner. Neither way touches a
//! mounted file system, which may hang.

use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::{MntFlags, umount2};
use nodeagent_host::untrusted::{Handle, if_found};

/// A walk gives up after this many files.
const MAX_WALKED: usize = 256;

/// Unmounts everything at `directory` and below it. No running pod may be able to change its
/// subdirectories. Blocks.
pub fn unmount_below(directory: &Path) -> io::Result<()> {
    // The kernel lists real paths, and what stayed mounted would be emptied with the directory.
    let Some(directory) = &if_found(directory.canonicalize())? else {
        return Ok(());
    };
    unmount_by_walking(directory).or_else(|_| unmount_by_table(directory))
}

fn unmount_by_walking(directory: &Path) -> io::Result<()> {
    let (parent, name) = directory
        .parent()
        .zip(directory.file_name())
        .ok_or(io::ErrorKind::InvalidInput)?;
    let base = Handle::open(parent)?;
    let within_mount = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS);
    let mut pending = vec![PathBuf::from(name)];
    for _ in 0..MAX_WALKED {
        let Some(path) = pending.pop() else {
            return Ok(());
        };
        match openat2(&base, &path, within_mount) {
            Ok(_) => {
                for entry in std::fs::read_dir(parent.join(&path))?.take(MAX_WALKED) {
                    pending.push(path.join(entry?.file_name()));
                }
            }
            Err(Errno::EXDEV) => {
                detach(&parent.join(&path))?;
                // The mount may have covered others.
                pending.push(path);
            }
            Err(Errno::ENOTDIR | Errno::ENOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Err(io::Error::other("too many files"))
}

fn unmount_by_table(directory: &Path) -> io::Result<()> {
    let table = keelson_files::mounts::read()?;
    let mut points: Vec<PathBuf> = table
        .into_iter()
        .map(|mount| mount.point)
        .filter(|point| point.starts_with(directory))
        .collect();
    points.sort_by_key(|point| std::cmp::Reverse(point.components().count()));
    points.iter().try_for_each(|point| detach(point))
}

/// Detaches a mount with those inside it. One that is gone already is no error.
fn detach(point: &Path) -> io::Result<()> {
    match umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_mounts_go_and_only_a_large_tree_needs_the_table() {
        for files in [1, MAX_WALKED] {
            let root = tempfile::tempdir().expect("a directory");
            let script = format!(
                "mkdir -p pod/stacked pod/many/bound other source; touch pod/file source/file $(seq -f pod/many/%g {files})
                ln -s ../other pod/link
                for point in other pod/stacked pod/stacked pod/stacked/inner; do mkdir -p $point; mount -t tmpfs test $point; done
                mount --bind source pod/many/bound; mount --bind source/file pod/file"
            );
            let made = std::process::Command::new("sh")
                .args(["-ec", &script])
                .current_dir(&root)
                .status();
            assert!(made.expect("a shell").success());
            let [pod, other] = ["pod", "other"].map(|name| root.path().join(name));
            let walked = unmount_by_walking(&pod);
            assert_eq!(walked.is_ok(), files == 1, "{walked:?}");
            walked.or_else(|_| unmount_below(&pod)).expect("unmounted");
            let table = keelson_files::mounts::read().expect("the table");
            let left: Vec<_> = table
                .into_iter()
                .map(|mount| mount.point)
                .filter(|point| point.starts_with(&root))
                .collect();
            detach(&other).expect("unmounted");
            assert_eq!(left, [other]);
        }
    }
}
