//! A file's checksum, which is kept in an extended attribute.
//!
//! There it changes in one step with the content, and no format has to make room for it. An earlier
//! release does not know it, and replaces a file by one that has none. A file without one, as on a
//! file system without such attributes, is taken as it is.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

/// The CRC-32 of the content in eight hexadecimal digits, a colon, and its length.
const ATTRIBUTE: &CStr = c"user.keelson.checksum";

/// The content of a file. Fails with [`ErrorKind::InvalidData`] if it is not what was written.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_unless(path, |written, found| written != found)
}

/// The same for a file that an administrator may have edited in place. One of another length is
/// taken as it is, since a disk inserts no bytes; the caller's parser has to notice one that was
/// cut off.
pub fn read_editable(path: &Path) -> io::Result<Vec<u8>> {
    read_unless(path, |written, found| {
        written != found && written.get(8..) == found.get(8..)
    })
}

fn read_unless(path: &Path, is_damaged: fn(&[u8], &[u8]) -> bool) -> io::Result<Vec<u8>> {
    let (mut file, mut content) = (File::open(path)?, Vec::new());
    file.read_to_end(&mut content)?;
    match get(&file) {
        Some(written)
            if is_damaged(
                &written,
                text(crc32fast::hash(&content), content.len() as u64).as_bytes(),
            ) =>
        {
            Err(io::Error::new(
                ErrorKind::InvalidData,
                "its content does not match its checksum",
            ))
        }
        _ => Ok(content),
    }
}

/// Gives a file that has no checksum the one of its present content.
pub fn add_checksum(path: &Path) -> io::Result<()> {
    let (mut file, mut content) = (File::open(path)?, Vec::new());
    if get(&file).is_none() {
        file.read_to_end(&mut content)?;
        set(&file, crc32fast::hash(&content), content.len() as u64);
    }
    Ok(())
}

fn text(checksum: u32, length: u64) -> String {
    format!("{checksum:08x}:{length}")
}

fn get(file: &File) -> Option<Vec<u8>> {
    let mut value = [0u8; 32];
    // SAFETY: the name ends in NUL, and the buffer is as long as the kernel is told.
    let length = unsafe {
        libc::fgetxattr(
            file.as_raw_fd(),
            ATTRIBUTE.as_ptr(),
            value.as_mut_ptr().cast(),
            value.len(),
        )
    };
    Some(value.get(..usize::try_from(length).ok()?)?.to_vec())
}

/// A file is worth more than its checksum, so a failure is none.
pub(crate) fn set(file: &File, checksum: u32, length: u64) {
    let value = text(checksum, length);
    // SAFETY: the name ends in NUL, and the value is as long as the kernel is told.
    unsafe {
        libc::fsetxattr(
            file.as_raw_fd(),
            ATTRIBUTE.as_ptr(),
            value.as_ptr().cast(),
            value.len(),
            0,
        )
    };
}
