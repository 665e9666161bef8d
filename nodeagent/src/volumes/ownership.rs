//! fsGroup: a volume belongs to the group of the pod that uses it.

use std::fs::{Metadata, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;

use super::Failure;
use crate::spec;

/// Read and write for the group, and into directories.
const FILE: u32 = 0o660;
const DIRECTORY: u32 = 0o2770;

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

/// Gives all of `path` to the group, or nothing if only the root counts and that has it already. Links are not followed.
fn give(path: &Path, group: u32, root_is_enough: bool) -> Result<(), Failure> {
    let metadata = std::fs::metadata(path).map_err(Failure::at("look at", path))?;
    let needed = needed(&metadata);
    if root_is_enough && metadata.gid() == group && metadata.mode() & needed == needed {
        return Ok(());
    }
    // The root comes last: it says that the rest is done.
    let mut found = vec![(path.to_owned(), metadata)];
    let mut next = 0;
    while let Some((directory, metadata)) = found.get(next) {
        next += 1;
        if !metadata.is_dir() {
            continue;
        }
        let directory = directory.clone();
        for entry in std::fs::read_dir(&directory).map_err(Failure::at("read", &directory))? {
            let entry = entry.map_err(Failure::at("read", &directory))?;
            if let Ok(metadata) = entry.metadata() {
                found.push((entry.path(), metadata));
            }
        }
    }
    for (path, metadata) in found.iter().rev() {
        change(path, metadata, group)?;
    }
    Ok(())
}

/// What is gone by now needs no change.
fn change(path: &Path, metadata: &Metadata, group: u32) -> Result<(), Failure> {
    let is_gone = |error: &std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    match lchown(path, None, Some(group)) {
        Err(error) if !is_gone(&error) => return Err(Failure::at("give away", path)(error)),
        _ => {}
    }
    let mode = metadata.mode() | needed(metadata);
    if metadata.is_symlink() || mode == metadata.mode() {
        return Ok(());
    }
    match std::fs::set_permissions(path, Permissions::from_mode(mode & 0o7777)) {
        Err(error) if !is_gone(&error) => Err(Failure::at("open up", path)(error)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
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
}
