//! The system calls that the standard library lacks.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd as _};
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::unistd::{Whence, lseek};

/// Runs `work` on a thread of its own, which has entered the network namespace that is bound to
/// this file.
pub fn in_network<T: Send>(
    namespace: &Path,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let enter = || {
        nix::sched::setns(File::open(namespace)?, nix::sched::CloneFlags::CLONE_NEWNET)?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(enter).join())
        .map_err(|_| io::Error::other("the thread panicked"))?
}

/// Runs `work` on a thread with a low I/O and CPU priority. The threads that `work` starts inherit
/// the priority.
pub fn yielding<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    const THIS_THREAD: (libc::c_long, libc::c_long) = (1, 0);
    // This is the lowest level of the class "best effort" (ioprio_set(2)). The class "idle" would
    // never finish beside a busy database.
    const LOW: libc::c_long = 2 << 13 | 7;
    let lowered = || {
        // SAFETY: the calls take plain numbers, and the address of one. One that is refused leaves
        // the priority as it is.
        unsafe {
            libc::syscall(libc::SYS_ioprio_set, THIS_THREAD.0, THIS_THREAD.1, LOW);
            libc::nice(5);
            // `rustic_core` hands data between several threads. With SCHED_BATCH they no longer
            // preempt each other or a pod.
            libc::syscall(
                libc::SYS_sched_setscheduler,
                THIS_THREAD.1,
                libc::c_long::from(libc::SCHED_BATCH),
                &0_i32,
            );
        }
        work()
    };
    std::thread::scope(|scope| scope.spawn(lowered).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Makes sure that each write to the file is either visible from now on, or changes its ctime
/// later.
///
/// A store through a shared mapping sets the times only if its page is clean, so dirty pages are
/// written out. A `write` sets them before it copies its bytes, and the search for data waits for
/// one that is under way.
pub fn settle(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes plain numbers, and the descriptor is open.
    Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) })?;
    next_data(file, 0).map(drop)
}

/// Returns the first range at or after `offset` that is no hole.
pub fn next_data(file: &File, offset: u64) -> io::Result<Option<Range<u64>>> {
    let found = lseek(file, offset.cast_signed(), Whence::SeekData).and_then(|start| {
        Ok(start.cast_unsigned()..lseek(file, start, Whence::SeekHole)?.cast_unsigned())
    });
    match found {
        Err(Errno::ENXIO) => Ok(None),
        found => Ok(Some(found?)),
    }
}

/// Starts readahead for a range. Callers request scattered blocks together, or each block would
/// wait for the disk by itself.
pub fn prefetch(file: &File, Range { start, end }: Range<u64>) -> io::Result<()> {
    Ok(posix_fadvise(
        file,
        start.cast_signed(),
        (end - start).cast_signed(),
        PosixFadviseAdvice::POSIX_FADV_WILLNEED,
    )?)
}

/// Reads CLOCK_BOOTTIME, which nobody can set, and which goes on while the machine is suspended.
pub fn boot_time() -> Duration {
    let mut now = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call writes one `timespec`, and every supported kernel has this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut now) };
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// Drops a file's clean pages from memory.
pub fn drop_cache(file: &File) -> io::Result<()> {
    Ok(posix_fadvise(
        file,
        0,
        0,
        PosixFadviseAdvice::POSIX_FADV_DONTNEED,
    )?)
}

/// The size and the free space of a file system, in bytes.
#[derive(Clone, Copy)]
pub struct Disk {
    pub size: u64,
    pub free: u64,
}

impl Disk {
    pub fn of(file: impl AsFd) -> io::Result<Disk> {
        let disk = nix::sys::statvfs::fstatvfs(file)?;
        let [size, free] = [disk.blocks(), disk.blocks_available()]
            .map(|blocks| blocks.saturating_mul(disk.fragment_size()));
        Ok(Disk { size, free })
    }

    /// Returns how many bytes a copy may take. Some space always stays free, because the store may
    /// be on this disk.
    pub fn usable(self) -> u64 {
        self.free.saturating_sub((self.size / 20).min(1 << 30))
    }
}
