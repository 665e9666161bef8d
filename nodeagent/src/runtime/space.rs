//! What containers and directories take of the disk.

use std::io;
use std::iter::Sum;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use containerd_client::services::v1::snapshots::UsageRequest;

use super::containerd::missing_is_fine;
use super::{Container, Error, Runtime};
use crate::untrusted::{self, Handle, Mounts, if_found};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub bytes: u64,
    pub inodes: u64,
}

impl Sum for Space {
    fn sum<All: Iterator<Item = Space>>(all: All) -> Space {
        all.fold(Space::default(), |sum, one| Space { bytes: sum.bytes + one.bytes, inodes: sum.inodes + one.inodes })
    }
}

impl Space {
    /// Of everything below a directory that lies on its disk. What goes away meanwhile counts nothing.
    pub fn below(directory: &Path) -> io::Result<Space> {
        let mut space = Space::default();
        let Some(top) = if_found(Handle::open_unfollowed(directory))? else { return Ok(space) };
        untrusted::walk(&top, Mounts::Skip, |file, _| {
            // In units of 512 bytes, whatever the file system's own are.
            space.bytes += file.metadata().blocks() * 512;
            space.inodes += 1;
            Ok(())
        })?;
        Ok(space)
    }
}

impl Runtime {
    /// What a container wrote over its image, and its logs.
    pub async fn space(&self, container: &Container) -> Result<Space, Error> {
        let written = self.written(container).await?;
        let logs = container.log_path.parent().map(Space::below).transpose();
        let logs = logs.map_err(Error::io("measuring", &container.log_path))?;
        Ok([written, logs.unwrap_or_default()].into_iter().sum())
    }

    /// The same without its logs.
    pub async fn written(&self, container: &Container) -> Result<Space, Error> {
        let snapshotter = self.inner.options.snapshotter.clone();
        let request = UsageRequest { snapshotter, key: container.id.clone() };
        let response = self.inner.containerd.snapshots().usage(request).await;
        let written = missing_is_fine(response, "measuring snapshot")?.map(|response| response.into_inner());
        Ok(written.map_or_else(Space::default, |usage| Space {
            bytes: u64::try_from(usage.size).unwrap_or_default(),
            inodes: u64::try_from(usage.inodes).unwrap_or_default(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_measured_with_all_below_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let empty = Space::below(directory.path()).expect("measured");
        assert_eq!(empty.inodes, 1);
        std::fs::create_dir(directory.path().join("a")).expect("made");
        std::fs::write(directory.path().join("a/file"), vec![1; 100_000]).expect("written");
        std::os::unix::fs::symlink("/", directory.path().join("a/elsewhere")).expect("linked");
        let full = Space::below(directory.path()).expect("measured");
        assert_eq!(full.inodes, 4);
        assert!(full.bytes >= empty.bytes + 100_000, "{full:?}");
        assert_eq!(Space::below(&directory.path().join("none")).expect("nothing"), Space::default());
    }
}
