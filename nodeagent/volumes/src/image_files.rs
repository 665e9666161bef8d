//! Opens, creates, locks and lists the files of a pool.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use keelson_volumes::storage::sized::Mode;
use nix::fcntl::{AT_FDCWD, AtFlags};

use crate::untrusted::if_found;

pub fn descriptor_path(file: &impl std::os::fd::AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns the file name of an image of this mode. The name tells the mode, so that bytes which a
/// pod has written to a block device are never mounted.
pub fn file_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Filesystem => "filesystem",
        Mode::Block => "block",
    }
}

/// Opens a regular file for reading and writing. Another node may have sent something else under an
/// image's name.
pub fn open(path: &Path) -> io::Result<File> {
    if !path.symlink_metadata()?.is_file() {
        return Err(io::Error::other(format!(
            "{} is not a regular file",
            path.display()
        )));
    }
    File::options().read(true).write(true).open(path)
}

/// Opens the image that a directory has, if any.
pub fn image_in(directory: &Path) -> io::Result<Option<(File, Mode)>> {
    for mode in [Mode::Filesystem, Mode::Block] {
        if let Some(image) = if_found(open(&directory.join(file_name(mode))))? {
            return Ok(Some((image, mode)));
        }
    }
    Ok(None)
}

/// Creates a file without a name on the file system of a directory.
pub fn draft(directory: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(libc::O_TMPFILE)
        .open(directory)
}

/// Gives a draft a name that does not exist yet, durably.
pub fn link(draft: &File, path: &Path) -> io::Result<()> {
    draft.sync_all()?;
    nix::unistd::linkat(
        AT_FDCWD,
        &descriptor_path(draft),
        AT_FDCWD,
        path,
        AtFlags::AT_SYMLINK_FOLLOW,
    )?;
    // Sync the file again, because ext4 without a journal writes the new link count only with the
    // file.
    draft.sync_all()?;
    keelson_files::sync(path.parent().unwrap_or(path))
}

/// Makes the content and the attributes of a file in a pool durable.
pub fn sync(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Locks a directory against other threads and processes, until the file is dropped.
pub fn lock(directory: &Path) -> io::Result<File> {
    let file = File::open(directory)?;
    file.lock().map(|()| file)
}

/// Lists a directory, which may be missing, without its hidden entries.
pub fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in if_found(fs::read_dir(directory))?.into_iter().flatten() {
        names.extend(
            entry?
                .file_name()
                .into_string()
                .ok()
                .filter(|name| !name.starts_with('.')),
        );
    }
    Ok(names)
}
