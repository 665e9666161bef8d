//! Maps the extents of files with FIEMAP, and allocates, shares and frees their blocks.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

/// A file is mapped in parts of this size, since a pod can give each block an extent of its own.
const WINDOW_BYTES: u64 = 1 << 30;
const EXTENTS_PER_CALL: usize = 512;
/// The number of differences that one reflink call shares. The source's writes wait some
/// milliseconds for each call.
const DIFFERENCES_PER_CALL: usize = 64;

// These are from linux/fiemap.h.
const FS_IOC_FIEMAP: libc::Ioctl = libc::_IOWR::<[u64; 4]>(b'f' as u32, 11);
const FLAG_SYNC: u32 = 1;
const EXTENT_UNWRITTEN: u32 = 0x800;
const EXTENT_SHARED: u32 = 0x2000;

#[repr(C)]
struct Fiemap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    reserved: u32,
    extents: [FiemapExtent; EXTENTS_PER_CALL],
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct FiemapExtent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    padding: [u32; 3],
}

#[derive(Clone, Debug)]
pub struct Extent {
    pub range: Range<u64>,
    /// The offset on the device minus the offset in the file, with wrapping. It is the same for any
    /// part of the extent.
    pub shift: u64,
    /// False if the extent is only preallocated, and reads as zeros.
    pub is_written: bool,
    pub is_shared: bool,
}

/// Splits a range into parts of at most `step` bytes.
pub fn split(Range { start, end }: Range<u64>, step: u64) -> impl Iterator<Item = Range<u64>> {
    (start..end)
        .step_by(step as usize)
        .map(move |start| start..end.min(start + step))
}

pub fn windows(length: u64) -> impl Iterator<Item = Range<u64>> {
    split(0..length, WINDOW_BYTES)
}

/// Returns the extents within a range, in their order. Dirty pages are written first.
pub fn map(file: &File, Range { mut start, end }: Range<u64>) -> io::Result<Vec<Extent>> {
    let mut found = Vec::new();
    while start < end {
        let (capacity, extents) = (
            EXTENTS_PER_CALL as u32,
            [FiemapExtent::default(); EXTENTS_PER_CALL],
        );
        let mut request = Fiemap {
            start,
            length: end - start,
            flags: FLAG_SYNC,
            mapped: 0,
            capacity,
            reserved: 0,
            extents,
        };
        // SAFETY: the request has the kernel's layout, and room for as many extents as it says.
        Errno::result(unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP, &raw mut request) })?;
        for extent in &request.extents[..request.mapped as usize] {
            // The kernel reports whole extents, which can also merge while they are listed.
            let range = start.max(extent.logical)..end.min(extent.logical + extent.length);
            if !range.is_empty() {
                start = range.end;
                let (is_written, is_shared) = (
                    extent.flags & EXTENT_UNWRITTEN == 0,
                    extent.flags & EXTENT_SHARED != 0,
                );
                found.push(Extent {
                    range,
                    shift: extent.physical.wrapping_sub(extent.logical),
                    is_written,
                    is_shared,
                });
            }
        }
        if request.mapped < capacity {
            break;
        }
    }
    Ok(found)
}

/// Like [`map`], but returns only the extents that have data.
pub fn written(file: &File, range: Range<u64>) -> io::Result<Vec<Extent>> {
    Ok(map(file, range)?
        .into_iter()
        .filter(|extent| extent.is_written)
        .collect())
}

/// Returns how many bytes of data the file shares with no other.
pub fn unshared_bytes(file: &File) -> io::Result<u64> {
    let mut bytes = 0;
    for window in windows(file.metadata()?.len()) {
        let own = written(file, window)?
            .into_iter()
            .filter(|extent| !extent.is_shared);
        bytes += own
            .map(|extent| extent.range.end - extent.range.start)
            .sum::<u64>();
    }
    Ok(bytes)
}

/// Returns the ranges in which two lists of extents do not have the same blocks, each with whether
/// `new` has any there.
pub fn differences(mut old: &[Extent], mut new: &[Extent]) -> Vec<(Range<u64>, bool)> {
    /// Drops the extents before the offset. Returns the shift at the offset, or `None` in a hole,
    /// and the offset up to which that holds.
    fn seek(extents: &mut &[Extent], offset: u64) -> (Option<u64>, u64) {
        loop {
            match extents.first() {
                None => return (None, u64::MAX),
                Some(next) if offset < next.range.start => return (None, next.range.start),
                Some(next) if offset < next.range.end => return (Some(next.shift), next.range.end),
                Some(_) => *extents = &extents[1..],
            }
        }
    }
    let (mut found, mut offset) = (Vec::new(), 0);
    while offset < u64::MAX {
        let ((before, old_end), (after, new_end)) =
            (seek(&mut old, offset), seek(&mut new, offset));
        let end = old_end.min(new_end);
        if before != after {
            found.push((offset..end, after.is_some()));
        }
        offset = end;
    }
    found
}

/// Returns the parts of `whole` that these sorted ranges leave out.
pub fn gaps(whole: Range<u64>, covered: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let (mut gaps, mut offset) = (Vec::new(), whole.start);
    for range in covered.into_iter().chain(Some(whole.end..whole.end)) {
        gaps.extend((offset < range.start).then_some(offset..range.start));
        offset = range.end;
    }
    gaps
}

/// Makes a range of `to` share the blocks that `from` has there. Writes to `from` wait meanwhile.
pub fn share(from: &File, to: &File, Range { start, end }: Range<u64>) -> io::Result<()> {
    let request = libc::file_clone_range {
        src_fd: from.as_raw_fd().into(),
        src_offset: start,
        src_length: end - start,
        dest_offset: start,
    };
    // SAFETY: the kernel only reads the request, and both descriptors are open.
    Errno::result(unsafe { libc::ioctl(to.as_raw_fd(), libc::FICLONERANGE, &raw const request) })?;
    Ok(())
}

/// Makes a window of `to` share the written blocks of `from`. If they have differed, returns the
/// extents that `to` had there.
pub fn share_differences(
    from: &File,
    to: &File,
    window: Range<u64>,
) -> io::Result<Option<Vec<Extent>>> {
    let before = written(to, window.clone())?;
    let differences = differences(&before, &written(from, window)?);
    // One call spans several differences, since XFS passes quickly over the extents between them,
    // which are shared already.
    for some in differences.chunks(DIFFERENCES_PER_CALL) {
        share(from, to, some[0].0.start..some[some.len() - 1].0.end)?;
    }
    Ok((!differences.is_empty()).then_some(before))
}

pub fn allocate(file: &File, Range { start, end }: Range<u64>) -> io::Result<()> {
    Ok(fallocate(
        file,
        FallocateFlags::empty(),
        start.cast_signed(),
        (end - start).cast_signed(),
    )?)
}

/// Makes a range read as zeros, and frees its blocks.
pub fn punch(file: &File, Range { start, end }: Range<u64>) -> io::Result<()> {
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    Ok(fallocate(
        file,
        flags,
        start.cast_signed(),
        end.wrapping_sub(start).cast_signed(),
    )?)
}

/// Frees the blocks that are only preallocated, of a file that is never written to again.
pub fn drop_preallocation(file: &File) -> io::Result<()> {
    for window in windows(file.metadata()?.len()) {
        let mut unused = map(file, window)?
            .into_iter()
            .filter(|extent| !extent.is_written);
        unused.try_for_each(|extent| punch(file, extent.range))?;
    }
    Ok(())
}

/// Allocates the holes before `length`, each by itself. For one call over the whole file, XFS would
/// demand space also for what is allocated.
pub fn fill(file: &File, length: u64) -> io::Result<()> {
    for window in windows(length) {
        let allocated = map(file, window.clone())?
            .into_iter()
            .map(|extent| extent.range);
        gaps(window, allocated)
            .into_iter()
            .try_for_each(|hole| allocate(file, hole))?;
    }
    Ok(())
}
