//! Finds the damaged pools and images on this machine.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::processes::supervisor;

use crate::check::{Outcome, fail};
use crate::installation::sized::Directory;

const REPAIR: &str =
    "see `dmesg`, and \"When an image does not mount\" in docs/tasks/sized-volumes.md";

pub fn check(layout: &Layout, nodes: &[String]) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for directory in nodes.iter().map(|node| Directory::of(layout, node)) {
        outcomes.extend(
            damage(&directory, supervisor::is_running(layout))
                .into_iter()
                .map(|found| fail(found, REPAIR)),
        );
    }
    outcomes
}

fn damage(directory: &Directory, is_running: bool) -> Vec<String> {
    let (pool, root) = (directory.pool_file(), directory.images());
    let images = files::entries(&root)
        .into_iter()
        .map(|volume| volume.join("filesystem"));
    let files = images
        .chain([pool.clone()])
        .map(|file| (check_superblock(&file), file));
    // A file system that has shut down fails each call.
    let mounts = directory
        .mount_points()
        .into_iter()
        .map(|point| (point.metadata().map(drop), point));
    let mut found = Vec::new();
    for (outcome, path) in files.chain(mounts) {
        // A block volume has another file, and not all in a pool is a volume.
        let is_absent = |error: &io::Error| {
            matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            )
        };
        found.extend(
            outcome
                .err()
                .filter(|error| !is_absent(error))
                .map(|error| format!("{} is damaged: {error}", path.display())),
        );
    }
    let is_unmounted = pool
        .metadata()
        .is_ok_and(|file| !root.metadata().is_ok_and(|root| root.dev() != file.dev()));
    if is_running && is_unmounted && found.is_empty() {
        found.push(format!("the pool {} does not mount", pool.display()));
    }
    found
}

/// XFS begins with its magic number, its block size and its number of blocks (`xfs_dsb` in
/// xfs_format.h).
fn check_superblock(path: &Path) -> io::Result<()> {
    let (mut file, mut magic, mut block_bytes, mut blocks) =
        (File::open(path)?, [0; 4], [0; 4], [0; 8]);
    [&mut magic[..], &mut block_bytes, &mut blocks]
        .into_iter()
        .try_for_each(|field| file.read_exact(field))?;
    if magic != *b"XFSB" {
        return Err(io::Error::other("it has no superblock of XFS"));
    }
    if file.metadata()?.len()
        < u64::from_be_bytes(blocks).saturating_mul(u32::from_be_bytes(block_bytes).into())
    {
        return Err(io::Error::other("it is shorter than its file system"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_that_cannot_be_mounted_is_found() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory(root.path().into());
        for (script, is_running, expected) in [
            ("true", true, ""),
            ("truncate -s 300M pool.xfs; mkfs.xfs -q pool.xfs", false, ""),
            ("true", true, "does not mount"),
            ("truncate -s 200M pool.xfs", false, "shorter"),
            ("echo junk 1<>pool.xfs", false, "no superblock"),
        ] {
            assert!(
                std::process::Command::new("sh")
                    .args(["-ec", script])
                    .current_dir(&root)
                    .status()
                    .unwrap()
                    .success()
            );
            let found = damage(&directory, is_running).concat();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{script}: {found}"
            );
        }
    }
}
