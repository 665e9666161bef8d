//! What containers and directories take of the disk.

use std::io;
use std::iter::Sum;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use containerd_client::services::v1::snapshots::UsageRequest;
use nodeagent_containerd::missing_is_fine;
use nodeagent_host::untrusted::{self, Handle, Mounts, blocking_within, if_found};

use super::{Container, Error, Runtime};

/// A tree of millions of files takes minutes, and must not escape its limit by that.
const WALK_TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub bytes: u64,
    pub inodes: u64,
}

impl Sum for Space {
    fn sum<All: Iterator<Item = Space>>(all: All) -> Space {
        all.fold(Space::default(), |sum, one| Space {
            bytes: sum.bytes + one.bytes,
            inodes: sum.inodes + one.inodes,
        })
    }
}

impl Space {
    /// Returns the space used by everything below a directory on the same file system. Files that
    /// disappear meanwhile are not counted.
    pub fn below(directory: &Path) -> io::Result<Space> {
        let mut space = Space::default();
        let Some(top) = if_found(Handle::open_unfollowed(directory))? else {
            return Ok(space);
        };
        untrusted::walk(&top, Mounts::Skip, |file, _| {
            // Blocks have 512 bytes, whatever the file system's own are. The names of a file share
            // them.
            let names = if file.metadata().is_dir() {
                1
            } else {
                file.metadata().nlink().max(1)
            };
            space.bytes += (file.metadata().blocks() * 512).div_ceil(names);
            space.inodes += 1;
            Ok(())
        })?;
        Ok(space)
    }

    /// The same on another thread, and with a deadline.
    pub async fn measure(directory: PathBuf) -> io::Result<Space> {
        let key = format!("the measuring of {}", directory.display());
        blocking_within(&key, WALK_TIMEOUT, move || Space::below(&directory)).await?
    }

    /// What the logs of all runs of a container take.
    pub async fn of_logs(container: &Container) -> io::Result<Space> {
        Space::measure(
            container
                .log_path
                .parent()
                .unwrap_or(&container.log_path)
                .to_owned(),
        )
        .await
    }
}

impl Runtime {
    /// A directory on the disk of images and writable layers.
    pub async fn image_directory(&self) -> Result<&Path, Error> {
        let (containerd, options, known) = (
            &self.inner.containerd,
            &self.inner.options,
            &self.inner.images.directory,
        );
        if let Some(directory) = known.get() {
            return Ok(directory);
        }
        let snapshotter = format!(
            "type==io.containerd.snapshotter.v1,id=={:?}",
            options.snapshotter
        );
        let named = containerd
            .plugin_directory(&snapshotter)
            .await?
            .or(containerd.content_directory().await?);
        // A containerd in another mount namespace may name a path that the agent cannot see.
        let seen = named
            .map(PathBuf::from)
            .filter(|directory| directory.exists());
        Ok(known.get_or_init(|| seen.unwrap_or_else(|| options.data_dir.clone())))
    }

    pub fn log_directory(&self) -> &Path {
        &self.inner.options.log_dir
    }

    /// What a container wrote over its image.
    #[keelson_process::boxed]
    pub async fn written(&self, container: &Container) -> Result<Space, Error> {
        let snapshotter = self.inner.options.snapshotter.clone();
        let request = UsageRequest {
            snapshotter,
            key: container.id.clone(),
        };
        let response = self.inner.containerd.snapshots().usage(request).await;
        let written =
            missing_is_fine(response, "measuring snapshot")?.map(|response| response.into_inner());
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
        assert_eq!(
            Space::below(&directory.path().join("none")).expect("nothing"),
            Space::default()
        );
    }
}
