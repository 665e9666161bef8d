//! fsGroup: a volume belongs to the group of the pod that uses it.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, open};
use nix::sys::stat::Mode;
use nix::unistd::fchownat;

use super::Failure;
use crate::spec;

/// Read and write for the group, and into directories.
const FILE: u32 = 0o660;
const DIRECTORY: u32 = 0o2770;
/// Directories in directories; each holds two descriptors meanwhile.
const DEEPEST: usize = 512;

fn needed(metadata: &Metadata) -> u32 {
    if metadata.is_dir() { DIRECTORY } else { FILE }
}

/// As the pod's fsGroup and fsGroupChangePolicy ask.
pub fn give_to_pod(path: &Path, pod: &Pod) -> Result<(), Failure> {
    let Some(group) = super::fs_group(pod) else { return Ok(()) };
    let security = spec::spec(pod).security_context.as_ref();
    let policy = security.and_then(|security| security.fs_group_change_policy.as_deref());
    give(path, group, policy == Some("OnRootMismatch"))
}

/// Gives all of `path` to the group, or nothing if only the root counts and that has it already.
///
/// Another pod may be writing to the volume, so nothing below the root is reached by its path: a link put in the place of a
/// file or a directory would lead to the node's own.
fn give(path: &Path, group: u32, root_is_enough: bool) -> Result<(), Failure> {
    let root = Held::open(path, OFlag::empty()).map_err(Failure::at("look at", path))?;
    let needed = needed(&root.metadata);
    if root_is_enough && root.metadata.gid() == group && root.metadata.mode() & needed == needed {
        return Ok(());
    }
    give_tree(&root, path, group, 0)
}

/// A directory comes after what is in it, so the root says that the rest is done. `path` is for messages.
fn give_tree(held: &Held, path: &Path, group: u32, depth: usize) -> Result<(), Failure> {
    if held.metadata.is_dir() {
        let entries = if depth < DEEPEST { std::fs::read_dir(held.link()) } else { Err(Errno::ENAMETOOLONG.into()) };
        for entry in entries.map_err(Failure::at("read", path))? {
            let entry = entry.map_err(Failure::at("read", path))?;
            let path = path.join(entry.file_name());
            match Held::open(&entry.path(), OFlag::O_NOFOLLOW) {
                // What is gone by now needs no change.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                inner => give_tree(&inner.map_err(Failure::at("look at", &path))?, &path, group, depth + 1)?,
            }
        }
    }
    held.give(group).map_err(Failure::at("give away", path))
}

/// A file of any type, whatever becomes of its name.
struct Held {
    handle: File,
    metadata: Metadata,
}

impl Held {
    fn open(path: &Path, flags: OFlag) -> io::Result<Held> {
        let handle = File::from(open(path, flags | OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?);
        Ok(Held { metadata: handle.metadata()?, handle })
    }

    fn link(&self) -> String {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd())
    }

    fn give(&self, group: u32) -> io::Result<()> {
        let mode = self.metadata.mode() | needed(&self.metadata);
        let is_others = self.metadata.gid() != group;
        if is_others {
            fchownat(&self.handle, "", None, Some(group.into()), AtFlags::AT_EMPTY_PATH)?;
        }
        // A change of the group takes the set-id bits away.
        if !self.metadata.is_symlink() && (is_others || mode != self.metadata.mode()) {
            std::fs::set_permissions(self.link(), Permissions::from_mode(mode & 0o7777))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::OpenOptionsExt as _;

    use super::*;

    #[test]
    fn everything_is_the_groups_and_links_lead_nowhere_new() {
        let root = tempfile::tempdir().expect("a directory");
        let (inside, outside) = (root.path().join("volume"), root.path().join("outside"));
        std::fs::create_dir_all(inside.join("deep")).expect("made");
        for path in [&outside, &inside.join("deep/file")] {
            std::fs::write(path, "x").expect("written");
            std::fs::set_permissions(path, Permissions::from_mode(0o600)).expect("closed");
        }
        std::os::unix::fs::symlink(&outside, inside.join("link")).expect("linked");
        let group = std::fs::metadata(&inside).expect("there").gid();
        let mode = |path: &Path| std::fs::metadata(path).expect("there").mode() & 0o7777;

        give(&inside, group, false).expect("given");
        assert_eq!(mode(&inside) & DIRECTORY, DIRECTORY);
        assert_eq!(mode(&inside.join("deep/file")), 0o660);
        assert_eq!(mode(&outside), 0o600);

        std::fs::set_permissions(inside.join("deep/file"), Permissions::from_mode(0o600)).expect("closed");
        give(&inside, group, true).expect("looked at");
        assert_eq!(mode(&inside.join("deep/file")), 0o600, "the root was right, and that was enough");
    }

    #[test]
    fn a_link_that_takes_the_place_of_a_file_meanwhile_is_not_followed() {
        let root = tempfile::tempdir().expect("a directory");
        let (inside, outside) = (root.path().join("volume"), root.path().join("outside"));
        std::fs::create_dir(&inside).expect("made");
        let closed = |path: &Path| File::options().create_new(true).write(true).mode(0o600).open(path).expect("made");
        let group = closed(&outside).metadata().expect("there").gid();
        // They make the time long between a look at the file and its change.
        (0..500).for_each(|number| drop(closed(&inside.join(number.to_string()))));
        let (fresh, swapped) = (root.path().join("fresh"), inside.join("swapped"));
        std::thread::scope(|scope| {
            let giving = scope.spawn(|| (0..50).try_for_each(|_| give(&inside, group, false)));
            while !giving.is_finished() {
                closed(&fresh);
                std::fs::rename(&fresh, &swapped).expect("a file");
                std::os::unix::fs::symlink(&outside, &fresh).expect("linked");
                std::fs::rename(&fresh, &swapped).expect("a link");
            }
            giving.join().expect("no panic").expect("given");
        });
        assert_eq!(std::fs::metadata(&outside).expect("there").mode() & 0o777, 0o600);
    }
}
