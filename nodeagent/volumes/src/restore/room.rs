//! How much of a node's disk a restored directory may take without harm to what runs there.

use std::io;
use std::os::fd::AsFd;

use keelson_volumes::copier::{Fill, Size};

use crate::kernel::Disk;
use crate::sized::Pool;

/// The share of inodes that stays free. By default, pods are evicted below 5 % of free inodes, and
/// deleted claims are erased below 7.5 %.
const INODE_RESERVE: f64 = 0.08;

pub struct Room {
    pool: Pool,
    /// The factor by which the reserves of bytes and inodes are scaled.
    factor: f64,
    /// The bytes that look free, but that images need for their writes.
    promised: u64,
}

impl Room {
    pub fn new(pool: &Pool, fill: Fill) -> Room {
        // The reserve is one and a half times the threshold of eviction, with a margin.
        let factor = if fill == Fill::BelowEviction {
            2.0 / 3.0
        } else {
            1.0
        };
        // A pool that cannot be read has no image that is written to.
        Room {
            pool: pool.clone(),
            factor,
            promised: pool.trim().map_or(0, |usage| usage.promised),
        }
    }

    /// Returns what may still be written to the disk of this file.
    pub fn left(&self, file: &impl AsFd) -> io::Result<Size> {
        let (disk, counts) = (Disk::of(file)?, nix::sys::statvfs::fstatvfs(file)?);
        let reserved = (self.pool.reserve.of(disk) as f64 * self.factor) as u64;
        let inodes = match counts.files() {
            // Btrfs has no fixed number of inodes.
            0 => u64::MAX,
            all => counts
                .files_available()
                .saturating_sub((all as f64 * INODE_RESERVE * self.factor) as u64),
        };
        Ok(Size {
            bytes: disk
                .free
                .saturating_sub(reserved)
                .min(disk.usable())
                .saturating_sub(self.promised),
            inodes,
        })
    }

    /// Fails if the disk is nearly full, and no retired copy gives way.
    pub fn require(&self, file: &impl AsFd) -> io::Result<()> {
        while !Size::of_file(0).fits(self.left(file)?) {
            if !self.pool.give_way_on_disk(0)? {
                let why = format!("the disk is nearly full{}", self.pool.retirement().advice());
                return Err(io::Error::new(io::ErrorKind::StorageFull, why));
            }
        }
        Ok(())
    }
}
