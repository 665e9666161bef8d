//! fsGroup: a volume belongs to the group of the pod that uses it.

use std::fs::{Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use nix::fcntl::AtFlags;
use nix::unistd::fchownat;
use nodeagent_host::untrusted::{self, Handle, Mounts};

use super::Failure;
use crate::spec;

/// The mode bits that fsGroup adds to a file: read and write for the owner and the group.
const FILE_MODE_BITS: u32 = 0o660;
/// The mode bits that fsGroup adds to a directory: full access for the owner and the group, and
/// setgid.
const DIRECTORY_MODE_BITS: u32 = 0o2770;

fn required_mode_bits(metadata: &Metadata) -> u32 {
    if metadata.is_dir() {
        DIRECTORY_MODE_BITS
    } else {
        FILE_MODE_BITS
    }
}

/// Applies the pod's fsGroup, if it has one, to the tree at `path`, according to its
/// fsGroupChangePolicy.
pub fn give_to_pod(path: &Path, pod: &Pod) -> Result<(), Failure> {
    let Some(group) = super::fs_group(pod) else {
        return Ok(());
    };
    let security = spec::spec(pod).security_context.as_ref();
    let policy = security.and_then(|security| security.fs_group_change_policy.as_deref());
    set_tree_group(path, group, policy == Some("OnRootMismatch"))
}

/// Applies the pod's fsGroup to a shared volume, unless its root has that group. Pods on other
/// nodes may be using its files.
pub fn give_shared_to_pod(path: &Path, pod: &Pod) -> Result<(), Failure> {
    super::fs_group(pod).map_or(Ok(()), |group| set_tree_group(path, group, true))
}

/// Sets the group and adds the group's permissions throughout `path`. With `root_is_enough`, does
/// nothing if the root already has both.
fn set_tree_group(path: &Path, group: u32, root_is_enough: bool) -> Result<(), Failure> {
    let root = Handle::open(path).map_err(Failure::at("stat", path))?;
    let needed = required_mode_bits(root.metadata());
    if root_is_enough && root.metadata().gid() == group && root.metadata().mode() & needed == needed
    {
        return Ok(());
    }
    // The root is changed last, so a matching root proves that the rest is done.
    let given = untrusted::walk(&root, Mounts::Enter, |file, name| {
        set_file_group(file, group)
            .map_err(|error| io::Error::new(error.kind(), format!("./{}: {error}", name.display())))
    });
    given.map_err(Failure::at("apply fsGroup to", path))
}

/// Sets the group of one file or directory, and adds the mode bits that fsGroup requires.
fn set_file_group(file: &Handle, group: u32) -> io::Result<()> {
    let metadata = file.metadata();
    let mode = metadata.mode() | required_mode_bits(metadata);
    let is_others = metadata.gid() != group;
    if is_others {
        fchownat(file, "", None, Some(group.into()), AtFlags::AT_EMPTY_PATH)?;
    }
    // A change of the group takes the set-id bits away.
    if !metadata.is_symlink() && (is_others || mode != metadata.mode()) {
        std::fs::set_permissions(file.path(), Permissions::from_mode(mode & 0o7777))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;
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

        set_tree_group(&inside, group, false).expect("given");
        assert_eq!(mode(&inside) & DIRECTORY_MODE_BITS, DIRECTORY_MODE_BITS);
        assert_eq!(mode(&inside.join("deep/file")), 0o660);
        assert_eq!(mode(&outside), 0o600);

        std::fs::set_permissions(inside.join("deep/file"), Permissions::from_mode(0o600))
            .expect("closed");
        set_tree_group(&inside, group, true).expect("looked at");
        assert_eq!(
            mode(&inside.join("deep/file")),
            0o600,
            "the root was right, and that was enough"
        );
    }

    #[test]
    fn a_link_that_takes_the_place_of_a_file_meanwhile_is_not_followed() {
        let root = tempfile::tempdir().expect("a directory");
        let (inside, outside) = (root.path().join("volume"), root.path().join("outside"));
        std::fs::create_dir(&inside).expect("made");
        let closed = |path: &Path| {
            File::options()
                .create_new(true)
                .write(true)
                .mode(0o600)
                .open(path)
                .expect("made")
        };
        let group = closed(&outside).metadata().expect("there").gid();
        // They make the time long between a check of the file and its change.
        (0..500).for_each(|number| drop(closed(&inside.join(number.to_string()))));
        let (fresh, swapped) = (root.path().join("fresh"), inside.join("swapped"));
        std::thread::scope(|scope| {
            let giving =
                scope.spawn(|| (0..50).try_for_each(|_| set_tree_group(&inside, group, false)));
            while !giving.is_finished() {
                closed(&fresh);
                std::fs::rename(&fresh, &swapped).expect("a file");
                std::os::unix::fs::symlink(&outside, &fresh).expect("linked");
                std::fs::rename(&fresh, &swapped).expect("a link");
            }
            giving.join().expect("no panic").expect("given");
        });
        assert_eq!(
            std::fs::metadata(&outside).expect("there").mode() & 0o777,
            0o600
        );
    }
}
