//! What the kernel shows of the drivers' mounts. Reading its table touches no volume, so it works while one hangs.

use std::io;
use std::path::{Path, PathBuf};

use nodeagent_host::untrusted::{mount_point, mount_table};

/// The mount points below the agent's directory at one moment.
pub struct MountPoints(Vec<PathBuf>);

impl MountPoints {
    pub fn read(root: &Path) -> io::Result<MountPoints> {
        // The kernel lists real paths.
        let (real, table) = (root.canonicalize()?, mount_table()?);
        let below = |point: PathBuf| Some(root.join(point.strip_prefix(&real).ok()?));
        Ok(MountPoints(table.lines().filter_map(mount_point).filter_map(below).collect()))
    }

    /// Whether anything is mounted at the path or below it.
    pub fn has(&self, path: &Path) -> bool {
        self.iter().any(|point| point.starts_with(path))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(PathBuf::as_path)
    }
}
