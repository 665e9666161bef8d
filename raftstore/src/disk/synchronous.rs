//! Why sled's file survives a power cut. All of this is from the source of sled 0.34.7.
//!
//! sled keeps its pages in the segments of one file, and rewrites a page by appending it to the
//! newest segment. When `IoBufs::write_to_log` has written a buffer, it calls `sync_file_range` and
//! then counts the buffer as stable (`mark_interval`). `SegmentAccountant::stabilize` frees the
//! segments whose pages have stable copies, and they are overwritten next. So sled destroys the old
//! copy of a page on the assumption that the new one is on the disk, long before anybody asks it
//! for a flush.
//!
//! `sync_file_range` does not make that true: it commits neither the file's new blocks nor the
//! drive's cache. sled opens the file itself and has no setting for `O_DSYNC`, so the file gets the
//! attribute `FS_SYNC_FL` (`chattr +S`) instead. With it, each write returns when an `fsync` would.
//! Then whatever sled counts as stable is stable, and its recovery finds the state as it was after
//! some batch that is not older than the last checkpoint. The Raft log has everything after that.
//!
//! ext4, XFS, btrfs and F2FS have the attribute. Elsewhere the order of writes is up to the file
//! system. In any case the state's [digest](crate::mvcc::Digest) is checked at the next start, so a
//! loss is never silent.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::Path;

use crate::failpoints::{Bug, planted};

const FS_SYNC_FL: libc::c_int = 0x8;

/// Opens or creates sled's file in `directory` before sled does, whose recovery writes to it.
pub fn open(directory: &Path) -> io::Result<File> {
    // Leaves of earlier releases can be large enough for blob files. Those inherit the attribute,
    // except on btrfs.
    let blobs = directory.join("blobs");
    std::fs::create_dir_all(&blobs)?;
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(directory.join("db"))?;
    if !planted(Bug::UnsyncedState)
        && let Err(error) =
            make_synchronous(&file).and_then(|()| make_synchronous(&File::open(&blobs)?))
    {
        tracing::info!(%error, directory = %directory.display(), "this file system has no attribute for synchronous writes");
    }
    // sled takes what it finds for stable, also what a killed process has left in the page cache.
    file.sync_all()?;
    Ok(file)
}

fn make_synchronous(file: &File) -> io::Result<()> {
    let flags = flags(file)?;
    if flags & FS_SYNC_FL != 0 {
        return Ok(());
    }
    // SAFETY: the descriptor is open, and the kernel reads one integer that outlives the call.
    match unsafe {
        libc::ioctl(
            file.as_raw_fd(),
            libc::FS_IOC_SETFLAGS,
            &(flags | FS_SYNC_FL),
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn flags(file: &File) -> io::Result<libc::c_int> {
    let mut flags: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the kernel writes one integer that outlives the call.
    match unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_GETFLAGS, &mut flags) } {
        0 => Ok(flags),
        _ => Err(io::Error::last_os_error()),
    }
}
