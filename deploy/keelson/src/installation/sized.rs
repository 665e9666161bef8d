//! Where a node's agent keeps the volumes of the class `sized` on this machine.

use std::path::PathBuf;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_volumes::storage::sized::{DIRECTORY, MOUNTS};

pub struct Directory(pub PathBuf);

impl Directory {
    pub fn of(layout: &Layout, node: &str) -> Directory {
        Directory(
            layout
                .node_state(node)
                .join("agent/volumes")
                .join(DIRECTORY),
        )
    }

    /// Returns the file whose XFS holds the images. It exists only if the disk itself is not XFS
    /// with reflinks.
    pub fn pool_file(&self) -> PathBuf {
        self.0.join("pool.xfs")
    }

    /// Returns the directory that has a directory for each volume. That of a pool is empty until
    /// the pool is mounted.
    pub fn images(&self) -> PathBuf {
        self.0.join(if self.pool_file().exists() {
            "pool"
        } else {
            "images"
        })
    }

    /// Returns the mount point of each volume. Unlike the images in a pool, they are there while
    /// the cluster is down.
    pub fn mount_points(&self) -> Vec<PathBuf> {
        files::entries(&self.0.join(MOUNTS))
    }
}
