//! The [`Lineage`] of a copy on this node, in an extended attribute of its directory, or of the
//! directory that has its image.
//!
//! So the record is renamed, moved and erased together with the data. Only a privileged pod sees
//! the attribute namespace `trusted`.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use keelson_volumes::lineage::Lineage;
use nix::sys::stat::{major, minor};
use serde::Serialize;
use serde::de::DeserializeOwned;
use xattr::FileExt as _;

use crate::image_files;

pub(crate) const ATTRIBUTE: &str = "trusted.keelson.lineage";
/// The attribute that says when the copy's present period has begun. It passes to no other copy.
pub(crate) const PERIOD: &str = "trusted.keelson.period";

/// Returns `None` if the file has no such attribute that can be read.
pub(crate) fn get<T: DeserializeOwned>(file: &File, attribute: &str) -> Option<T> {
    serde_json::from_slice(&file.get_xattr(attribute).ok()??).ok()
}

/// Sets an attribute durably. On a disk that is full, read-only or without extended attributes, it
/// writes nothing and succeeds.
pub(crate) fn set(directory: &File, attribute: &str, value: &impl Serialize) -> io::Result<()> {
    match directory.set_xattr(attribute, &serde_json::to_vec(value)?) {
        Err(error) if is_unwritable(&error) => Ok(()),
        written => written.and_then(|()| image_files::sync(directory)),
    }
}

pub(crate) fn is_unwritable(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EOPNOTSUPP | libc::EPERM | libc::EROFS | libc::ENOSPC | libc::EDQUOT)
    )
}

/// Returns `None` if the copy has no record that can be read.
pub(crate) fn read(directory: &Path) -> Option<Lineage> {
    of_directory(&File::open(directory).ok()?)
}

pub(crate) fn of_directory(directory: &File) -> Option<Lineage> {
    get(directory, ATTRIBUTE)
}

/// Writes the record of a copy that is not in use yet.
pub(crate) fn write(directory: &Path, lineage: &Lineage) -> io::Result<()> {
    set(&File::open(directory)?, ATTRIBUTE, lineage)
}

/// Marks a new, empty volume, so that its backups are not taken for later ones of data that was
/// lost.
pub fn begin(directory: &Path) -> io::Result<()> {
    write(directory, &Lineage::new(rand::random()))
}

/// Returns a text that identifies the kernel's boot, the present mount of the directory's file
/// system, and the directory.
///
/// A file's times show that it is unchanged only while this text stays the same. `fdatasync` makes
/// new content durable without its times, and a power cut or a shutdown of the file system then
/// loses the times.
pub(crate) fn boot_of(directory: &Path) -> io::Result<String> {
    let (boot, found) = (
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?,
        directory.metadata()?,
    );
    Ok(format!(
        "{} {} {} {}",
        boot.trim(),
        found.dev(),
        mounting(found.dev()).unwrap_or(0),
        found.ino()
    ))
}

/// Returns a number that differs each time that the device's file system is mounted: the inode of
/// its directory in sysfs. Mount IDs will not do, since they are reused before Linux 6.8, and
/// differ between namespaces.
fn mounting(device: u64) -> Option<u64> {
    let link = std::fs::read_link(format!(
        "/sys/dev/block/{}:{}",
        major(device),
        minor(device)
    ))
    .ok()?;
    let inode = |kind| {
        Some(
            Path::new("/sys/fs")
                .join(kind)
                .join(link.file_name()?)
                .metadata()
                .ok()?
                .ino(),
        )
    };
    ["xfs", "ext4", "f2fs"].into_iter().find_map(inode)
}
