//! File systems in memory.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::mount::{MsFlags, mount};

use super::Failure;

/// The mount options of a new tmpfs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The size limit in bytes.
    pub size: Option<i64>,
    /// The mode of the root directory.
    pub mode: Option<u32>,
    pub group: Option<u32>,
}

impl Options {
    /// Formats the options for mount(2), separated by commas.
    fn text(self) -> String {
        let size = self.size.map(|size| format!("size={size}"));
        let mode = self.mode.map(|mode| format!("mode={mode:o}"));
        let group = self.group.map(|group| format!("gid={group}"));
        [size, mode, group]
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(",")
    }
}

/// Mounts a tmpfs at `path` unless something is mounted there already.
pub fn ensure(path: &Path, options: Options) -> Result<(), Failure> {
    // Secrets must not reach the disk through swap. Kernels before 6.4 reject the option.
    ensure_mount(path, "tmpfs", &format!("noswap,{}", options.text()))
        .or_else(|_| ensure_mount(path, "tmpfs", &options.text()))
}

/// Empties `path` and mounts an in-memory file system of type `kind` there, unless something is
/// mounted there already.
pub(super) fn ensure_mount(path: &Path, kind: &str, options: &str) -> Result<(), Failure> {
    std::fs::create_dir_all(path).map_err(Failure::at("make", path))?;
    if is_mount_point(path).map_err(Failure::at("stat", path))? {
        return Ok(());
    }
    // A copy of the running node has put the files on the disk, and Secrets must not stay there.
    let emptied =
        nodeagent_host::untrusted::remove_tree(path).and_then(|()| std::fs::create_dir(path));
    emptied.map_err(Failure::at("empty", path))?;
    mount(
        Some(kind),
        path,
        Some(kind),
        MsFlags::empty(),
        Some(options),
    )
    .map_err(|errno| Failure::at("mount a file system in memory at", path)(errno.into()))
}

pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let parent = path.parent().unwrap_or(path);
    Ok(std::fs::metadata(path)?.dev() != std::fs::metadata(parent)?.dev())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_those_of_mount() {
        assert_eq!(Options::default().text(), "");
        let all = Options {
            size: Some(1024),
            mode: Some(0o2777),
            group: Some(7),
        };
        assert_eq!(all.text(), "size=1024,mode=2777,gid=7");
    }
}
