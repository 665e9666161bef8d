//! The kernel reports a lack of inodes as "No space left on device", which sends people looking for
//! space that they have.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// An operation that has failed gives back the few inodes that it had taken.
const NEXT_TO_NONE: u64 = 16;

/// Whether the file system on which `path` is, or would be, has run out of inodes.
pub fn lacks_inodes(path: &Path) -> bool {
    let usage = |path: &Path| {
        let path = CString::new(path.as_os_str().as_bytes()).ok()?;
        // SAFETY: statvfs is plain data for which all zeroes is a value.
        let mut usage: libc::statvfs = unsafe { std::mem::zeroed() };
        // SAFETY: the path ends in NUL, and the kernel fills the structure.
        (unsafe { libc::statvfs(path.as_ptr(), &raw mut usage) } == 0).then_some(usage)
    };
    // btrfs has no fixed number of inodes, and reports 0. XFS makes them of free blocks, so that a
    // full one reports a lack of both.
    let is_lack = |usage: libc::statvfs| {
        usage.f_files > 0 && usage.f_favail < NEXT_TO_NONE && usage.f_bavail > 0
    };
    Path::new(".")
        .join(path)
        .ancestors()
        .find_map(usage)
        .is_some_and(is_lack)
}

/// The text of an error that an operation on `path` has just had.
pub fn describe(path: &Path, error: &io::Error) -> String {
    match error.kind() == io::ErrorKind::StorageFull && lacks_inodes(path) {
        true => "its file system has no free inodes".to_owned(),
        false => error.to_string(),
    }
}
