//! The pool: the file system with reflinks that holds a node's images, and the accounting of its
//! space.
//!
//! The pool is the disk itself if that is XFS with reflinks, and otherwise XFS in a file. Nothing
//! is overcommitted: images are preallocated, and the pool keeps space for each volume to overwrite
//! all that it shares with snapshots and clones.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use bytesize::ByteSize;
use keelson_files::Durable;
use keelson_volumes::copier::STANDBYS;
use keelson_volumes::storage::sized::DIRECTORY;
use nix::unistd::AccessFlags;
use serde::{Deserialize, Serialize};

use super::balloon::{self, Balloon};
use super::xfs::{self, Mount};
use crate::extents;
use crate::image_files::{draft, image_in, link, lock, names_in, open};
use crate::kernel::Disk;
use crate::retired::Retirement;

const NATIVE: &str = "images";
const FILE: &str = "pool.xfs";
const MOUNT_POINT: &str = "pool";
/// A pool in a file keeps at least this much free for its metadata, and at most three times as
/// much.
const MIN_SLACK_BYTES: u64 = 32 << 20;
/// What an empty pool in a file takes of its disk.
const EMPTY_POOL_BYTES: u64 = 224 << 20;
/// A write to a shared block allocates the aligned piece of this size around it
/// (`XFS_DEFAULT_COWEXTSZ_HINT`).
const COPY_ON_WRITE_BYTES: u64 = 128 << 10;

/// How much of the disk images must leave free: these bytes, and this share of its size.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Reserve {
    pub bytes: u64,
    pub share: f64,
}

impl Reserve {
    pub(crate) fn of(self, disk: Disk) -> u64 {
        self.bytes
            .saturating_add((disk.size as f64 * self.share) as u64)
    }
}

#[derive(Clone, Debug)]
pub struct Pool {
    /// The node's folder of volumes.
    pub folder: PathBuf,
    pub reserve: Reserve,
}

#[derive(Debug, Default)]
pub struct Usage {
    /// The bytes that further images may take, including those of retired copies that give way.
    pub room: u64,
    /// The bytes that look free on the disk, but that volumes need for their writes.
    pub promised: u64,
    /// The length of each volume's image.
    pub lengths: HashMap<String, u64>,
    /// The lengths of all standby copies together.
    pub standby_bytes: u64,
}

impl Pool {
    pub fn new(folder: &Path) -> Pool {
        Pool {
            folder: folder.to_owned(),
            reserve: Reserve::default(),
        }
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.join(DIRECTORY).join(name)
    }

    /// Returns the directory that has a directory for each volume, or `None` if the node has no
    /// pool. Mounts it if need be.
    pub fn root(&self) -> io::Result<Option<PathBuf>> {
        if !self.path(FILE).try_exists()? {
            return Ok(self.path(NATIVE).try_exists()?.then(|| self.path(NATIVE)));
        }
        let root = self.path(MOUNT_POINT);
        let is_mounted = || match root.join(balloon::NAME).try_exists() {
            Err(error) if xfs::is_shutdown(&error) => Ok(false),
            found => found,
        };
        if !is_mounted()? {
            let _lock = lock(&self.path(""))?;
            if !is_mounted()? {
                xfs::unmount(&root)?;
                Mount::new(&open(&self.path(FILE))?)?.attach(&root)?;
                // A copy of the pool's file may have holes, which this allocates. Errors are
                // ignored, since the data must be reachable on a full disk too.
                let _ = self
                    .balloon(&root)
                    .and_then(|balloon| balloon.leave_free(free_at(&root)?));
            }
        }
        Ok(Some(root))
    }

    /// Returns true if the file system of the disk has shut down or turned read-only, as it does
    /// after errors. It writes nothing.
    pub fn has_failed(&self) -> bool {
        let probes = [
            nix::unistd::access(&self.path(""), AccessFlags::W_OK).map_err(io::Error::from),
            self.path("").metadata().map(drop),
            open(&self.path(FILE)).map(drop),
        ];
        probes
            .into_iter()
            .filter_map(Result::err)
            .any(|error| matches!(error.raw_os_error(), Some(libc::EIO | libc::EROFS)))
    }

    /// Like [`Pool::root`], but creates the pool if there is none.
    pub fn create(&self) -> io::Result<PathBuf> {
        loop {
            if let Some(root) = self.root()? {
                return Ok(root);
            }
            let home = self.path("");
            [&self.folder, &home]
                .into_iter()
                .try_for_each(|directory| Durable.create_directory(directory, 0o700))?;
            let _lock = lock(&home)?;
            if has_xfs_reflinks(&home)? {
                Durable.create_directory(&self.path(NATIVE), 0o700)?;
            } else if !self.path(FILE).try_exists()? {
                self.require_room(EMPTY_POOL_BYTES)?;
                let file = draft(&home)?;
                file.set_len(xfs::TWO_GROUPS_BYTES)?;
                xfs::format(&file, true)?;
                let mount = Mount::new(&file)?;
                Balloon::open(file.try_clone()?, &mount.path())?.leave_free(MIN_SLACK_BYTES)?;
                drop(mount);
                link(&file, &self.path(FILE))?;
            }
        }
    }

    /// Returns the node's retired copies. Those in a pool that does not mount are left out, so that
    /// it does not hold up the directories.
    pub fn retirement(&self) -> Retirement {
        Retirement::new(self.folder.clone(), self.root().ok().flatten())
    }

    /// Frees a retired copy for a directory, which needs the room on the disk itself. Returns false
    /// if none can make up for `shortage`.
    pub(crate) fn give_way_on_disk(&self, shortage: u64) -> io::Result<bool> {
        let has_freed = self.retirement().give_way_to(shortage)?;
        if has_freed {
            // A pool that cannot be trimmed only yields no room.
            let _ = self.trim();
        }
        Ok(has_freed)
    }

    fn balloon<'a>(&self, root: &'a Path) -> io::Result<Balloon<'a>> {
        Balloon::open(open(&self.path(FILE))?, root)
    }

    /// Makes sure that the pool has space for this many more bytes, or fails. The caller may
    /// allocate them until it drops the returned lock. Retired copies that would go anyway give
    /// way.
    pub(crate) fn make_room(&self, bytes: u64) -> io::Result<File> {
        let root = self.create()?;
        let lock = lock(&root)?;
        loop {
            let needed = survey(&root)?.promised.saturating_add(bytes);
            let error = match self.fit(&root, needed) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => error,
                outcome => return outcome.map(|()| lock),
            };
            let in_file = if root.ends_with(NATIVE) {
                0
            } else {
                free_at(&root)?
            };
            if !self
                .retirement()
                .give_way_to(needed.saturating_sub(in_file + self.room_on_disk()?))?
            {
                return Err(io::Error::new(
                    error.kind(),
                    format!("{error}{}", self.retirement().advice()),
                ));
            }
        }
    }

    /// Like [`Pool::make_room`], for what is not worth freeing a retired copy.
    pub(crate) fn make_spare_room(&self, bytes: u64) -> io::Result<File> {
        let root = self.create()?;
        let lock = lock(&root)?;
        self.fit(&root, survey(&root)?.promised.saturating_add(bytes))
            .map(|()| lock)
    }

    /// Returns a preallocated file without a name.
    pub(crate) fn allocate(&self, length: u64) -> io::Result<File> {
        let (_room, file) = (self.make_room(length)?, draft(&self.create()?)?);
        extents::fill(&file, length).map(|()| file)
    }

    /// Creates a preallocated file at this path in the pool.
    pub(crate) fn allocate_as(&self, path: &Path, length: u64) -> io::Result<()> {
        link(&self.allocate(length)?, path)
    }

    /// Makes sure that the pool has `needed` bytes free. A pool in a file also gives any excess
    /// back to its disk.
    fn fit(&self, root: &Path, needed: u64) -> io::Result<()> {
        if root.ends_with(NATIVE) {
            return self.require_room(needed);
        }
        let (free, slack) = (free_at(root)?, MIN_SLACK_BYTES + needed / 256);
        let [least, wanted, most] = [1, 2, 3].map(|times| needed.saturating_add(times * slack));
        if (least..most).contains(&free) {
            return Ok(());
        }
        self.require_room(wanted.saturating_sub(free))?;
        self.balloon(root)?.leave_free(wanted)
    }

    fn room_on_disk(&self) -> io::Result<u64> {
        let disk = Disk::of(File::open(self.nearest_directory())?)?;
        Ok(disk.free.saturating_sub(self.reserve.of(disk)))
    }

    /// Returns the folder of volumes, or its nearest ancestor that exists.
    pub fn nearest_directory(&self) -> &Path {
        self.folder
            .ancestors()
            .find(|directory| directory.exists())
            .unwrap_or(&self.folder)
    }

    fn require_room(&self, bytes: u64) -> io::Result<()> {
        let room = self.room_on_disk()?;
        if bytes <= room {
            return Ok(());
        }
        let why = format!(
            "the node's disk has room for {}, and {} are needed",
            ByteSize(room),
            ByteSize(bytes)
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }

    /// Gives back the space that the pool no longer needs, and returns the pool's usage. This reads
    /// the extents of all images.
    pub fn trim(&self) -> io::Result<Usage> {
        // The pool's metadata and slack grow with what is in it.
        let reclaimable = self.retirement().reclaimable_bytes()?;
        let usable = |overhead: u64| {
            self.room_on_disk()
                .map(|room| (room + reclaimable).saturating_sub(overhead) / 64 * 63)
        };
        let Some(root) = self.root()? else {
            return Ok(Usage {
                room: usable(EMPTY_POOL_BYTES)?,
                ..Usage::default()
            });
        };
        let _lock = lock(&root)?;
        let mut usage = survey(&root)?;
        match self.fit(&root, usage.promised) {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => return Err(error),
            _ if root.ends_with(NATIVE) => {}
            _ => usage.promised = usage.promised.saturating_sub(free_at(&root)?),
        }
        Ok(Usage {
            room: usable(usage.promised + MIN_SLACK_BYTES)?,
            ..usage
        })
    }
}

fn free_at(directory: &Path) -> io::Result<u64> {
    xfs::free_bytes(&File::open(directory)?)
}

/// Returns true if the directory is on XFS with reflinks. Btrfs has reflinks too, but moves and
/// compresses extents, so that their addresses do not tell what has changed.
fn has_xfs_reflinks(directory: &Path) -> io::Result<bool> {
    let (one, other) = (draft(directory)?, draft(directory)?);
    one.set_len(COPY_ON_WRITE_BYTES)?;
    let is_xfs = nix::sys::statfs::fstatfs(&one)?.filesystem_type().0 == 0x5846_5342;
    Ok(is_xfs && extents::share(&one, &other, 0..COPY_ON_WRITE_BYTES).is_ok())
}

/// Lists the volumes' images and the standby copies, and adds up what they would allocate if each
/// of their blocks were written.
fn survey(root: &Path) -> io::Result<Usage> {
    let mut usage = Usage::default();
    let standbys = names_in(&root.join(STANDBYS))?
        .into_iter()
        .map(|name| format!("{STANDBYS}/{name}"));
    for name in names_in(root)?.into_iter().chain(standbys) {
        let Some((image, _)) = image_in(&root.join(&name))? else {
            continue;
        };
        let (length, mut counted) = (image.metadata()?.len(), 0);
        for window in extents::windows(length) {
            let own = extents::map(&image, window.clone())?
                .into_iter()
                .filter(|extent| !extent.is_shared);
            for lacking in extents::gaps(window, own.map(|extent| extent.range)) {
                let start =
                    (lacking.start / COPY_ON_WRITE_BYTES * COPY_ON_WRITE_BYTES).max(counted);
                counted = lacking.end.next_multiple_of(COPY_ON_WRITE_BYTES);
                usage.promised += counted - start;
            }
        }
        if name.starts_with(STANDBYS) {
            usage.standby_bytes += length;
        } else {
            usage.lengths.insert(name, length);
        }
    }
    Ok(usage)
}
