//! emptyDir: a directory that lives and dies with its pod, on the node's disk or in memory.
//!
//! It gets its mode and group before it shows under its name, and never again: what processes make
//! of them stays.

use std::fs::{DirBuilder, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown};
use std::path::Path;

use k8s_openapi::api::core::v1::EmptyDirVolumeSource;
use nodeagent_host::resources::quantity_value;

use super::{Failure, tmpfs};

/// The mode of an emptyDir. Every user in the pod may write to it.
const MODE: u32 = 0o777;
/// The setgid bit, which makes new files inherit the directory's group.
const SET_GROUP: u32 = 0o2000;
/// The sticky bit, which lets only a file's owner remove it, as in `/tmp` and by default in any
/// tmpfs.
const STICKY: u32 = 0o1000;

/// Mounts a hugetlbfs with pages of `page_size` bytes at `path`. The pod's cgroup limits the number
/// of pages.
pub(super) fn set_up_huge(
    path: &Path,
    page_size: i64,
    fs_group: Option<u32>,
) -> Result<(), Failure> {
    let group = fs_group
        .map(|group| format!(",gid={group}"))
        .unwrap_or_default();
    tmpfs::ensure_mount(
        path,
        "hugetlbfs",
        &format!("pagesize={page_size},mode={MODE:o}{group}"),
    )
}

/// Creates an emptyDir at `path` unless it exists: a tmpfs for the medium `Memory`, and a plain
/// directory otherwise.
pub fn set_up(
    path: &Path,
    source: &EmptyDirVolumeSource,
    fs_group: Option<u32>,
) -> Result<(), Failure> {
    let mode = if fs_group.is_some() {
        MODE | SET_GROUP
    } else {
        MODE
    };
    if source.medium.as_deref() == Some("Memory") {
        let size = source
            .size_limit
            .as_ref()
            .map(quantity_value)
            .filter(|size| *size > 0);
        return tmpfs::ensure(
            path,
            tmpfs::Options {
                size,
                mode: Some(mode | STICKY),
                group: fs_group,
            },
        );
    }
    if path.exists() {
        return Ok(());
    }
    // Volumes' names have no dot at their beginning.
    let fresh = path.with_file_name(format!(
        ".{}",
        path.file_name().unwrap_or_default().to_string_lossy()
    ));
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent).map_err(Failure::at("make", parent))?;
    }
    match DirBuilder::new().mode(0o700).create(&fresh) {
        // An agent that was killed may have left the directory behind.
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            return Err(Failure::at("make", &fresh)(error));
        }
        _ => {}
    }
    if let Some(group) = fs_group {
        chown(&fresh, None, Some(group)).map_err(Failure::at("give away", &fresh))?;
    }
    std::fs::set_permissions(&fresh, Permissions::from_mode(mode))
        .map_err(Failure::at("open up", &fresh))?;
    // The rename is not synced: the pod's first fsync in the directory commits it too.
    keelson_files::Volatile
        .rename(&fresh, path)
        .map_err(Failure::at("name", path))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn what_programs_make_of_it_stays() {
        let directory = tempfile::tempdir().expect("a directory");
        let mode = |path: &Path| std::fs::metadata(path).expect("there").mode() & 0o7777;
        for (name, group, expected) in [("plain", None, 0o777), ("shared", Some(0), 0o2777)] {
            let path = directory.path().join("volumes").join(name);
            let source = EmptyDirVolumeSource::default();
            set_up(&path, &source, group).expect("made");
            assert_eq!(mode(&path), expected, "{name}");
            std::fs::set_permissions(&path, Permissions::from_mode(0o750)).expect("changed");
            set_up(&path, &source, group).expect("left alone");
            assert_eq!(mode(&path), 0o750, "{name}");
        }
    }
}
