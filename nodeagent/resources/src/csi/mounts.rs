//! What the kernel shows of the drivers' mounts. Reading its table touches no volume, so it works
//! while one hangs.

use std::io;
use std::path::{Path, PathBuf};

/// The mount points below the agent's directory at one moment.
pub struct MountPoints(Vec<PathBuf>);

impl MountPoints {
    pub fn read(root: &Path) -> io::Result<MountPoints> {
        // The kernel lists real paths.
        let (real, table) = (root.canonicalize()?, keelson_files::mounts::read()?);
        let below = |point: PathBuf| Some(root.join(point.strip_prefix(&real).ok()?));
        Ok(MountPoints(
            table
                .into_iter()
                .map(|mount| mount.point)
                .filter_map(below)
                .collect(),
        ))
    }

    /// Whether anything is mounted at the path or below it.
    pub fn has(&self, path: &Path) -> bool {
        self.iter().any(|point| point.starts_with(path))
    }

    pub fn iter(&self) -> impl Iterator<Item = &Path> {
        self.0.iter().map(PathBuf::as_path)
    }
}
