//! The one way in which Keelson writes files.
//!
//! Whoever writes says whether the change has to outlive a power cut, as in
//! `Durable.write(path, content, 0o600)`. Either way a running reader sees the old file or the new
//! one, with its mode, and [`read`] notices if a byte of it has changed since.
//! `tests/repository/writes.rs` keeps the other ways out of the shipped code. Everything here
//! blocks.

mod checksum;
pub mod damage;
mod draft;
mod inodes;
pub mod mounts;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

pub use Durability::{Durable, Volatile};
pub use checksum::{add_checksum, read, read_editable};
pub use draft::{Draft, is_draft};
pub use inodes::{describe, lacks_inodes};

/// The mode of directories that are created on the way to another one, such as /var/lib.
pub const PARENTS: u32 = 0o755;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The change is on the disk when the call returns, and a power cut before that leaves the old
    /// state or the new one.
    Durable,
    /// No sync: for what is on a tmpfs, or is made anew at each start. A power cut may leave the
    /// file empty, or full of zeros.
    Volatile,
}

impl Durability {
    /// Creates or replaces a file in a directory that exists. One that is right already stays,
    /// which needs no room on the disk.
    pub fn write(self, path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
        let is_alike = |old: fs::Metadata| {
            old.is_file() && old.len() == content.len() as u64 && old.mode() & 0o7777 == mode
        };
        if path.symlink_metadata().is_ok_and(is_alike) && read(path).is_ok_and(|old| old == content)
        {
            add_checksum(path)?;
            return if self == Durable {
                sync_once(path)
            } else {
                Ok(())
            };
        }
        let mut draft = self.draft(path, mode)?;
        draft.write_all(content)?;
        draft.commit()
    }

    /// The same for content that comes in pieces.
    pub fn draft(self, path: &Path, mode: u32) -> io::Result<Draft> {
        Draft::create(self, path, mode)
    }

    /// Renames a file or directory. For a directory, only the name is synced: its contents must be
    /// durable already.
    pub fn rename(self, from: &Path, to: &Path) -> io::Result<()> {
        if self == Durable && from.symlink_metadata()?.is_file() {
            sync(from)?;
        }
        fs::rename(from, to)?;
        self.sync(directory_of(to))?;
        if directory_of(from) == directory_of(to) {
            Ok(())
        } else {
            self.sync(directory_of(from))
        }
    }

    /// Removes a file or a tree, if it is there. Not for trees that a tenant has filled.
    pub fn remove(self, path: &Path) -> io::Result<()> {
        let removed = path.symlink_metadata().and_then(|found| {
            if found.is_dir() {
                fs::remove_dir_all(path)
            } else {
                fs::remove_file(path)
            }
        });
        match removed.and_then(|()| self.sync(directory_of(path))) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }

    /// Creates a directory and those above it. The last one gets `mode` if it is new, whatever the
    /// umask is.
    pub fn create_directory(self, path: &Path, mode: u32) -> io::Result<()> {
        let missing: Vec<&Path> = path
            .ancestors()
            .take_while(|above| !above.as_os_str().is_empty() && !above.is_dir())
            .collect();
        for directory in missing.iter().rev() {
            let mode = if *directory == path { mode } else { PARENTS };
            match DirBuilder::new().mode(mode).create(directory) {
                Ok(()) => fs::set_permissions(directory, Permissions::from_mode(mode))?,
                Err(_) if directory.is_dir() => {}
                Err(error) => return Err(error),
            }
        }
        // After all are created, so that one commit of the journal serves them all.
        let parent = missing.last().map(|topmost| directory_of(topmost));
        missing
            .into_iter()
            .chain(parent)
            .try_for_each(|directory| self.sync(directory))
    }

    fn sync(self, path: &Path) -> io::Result<()> {
        if self == Durable { sync(path) } else { Ok(()) }
    }
}

/// Writes in place, neither atomically nor durably: for the kernel's settings, for files that are
/// bind-mounted or are mount points, and for temporary files.
pub fn overwrite(path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> io::Result<()> {
    fs::write(path, content)
}

/// Makes the content of a file, or the names in a directory, outlive a power cut.
pub fn sync(path: &Path) -> io::Result<()> {
    let opened = File::open(path)?;
    match opened.sync_all() {
        // fsync(2): the file system has no such operation. Some network file systems say so of
        // directories.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) && opened.metadata()?.is_dir() => {
            Ok(())
        }
        outcome => outcome,
    }
}

/// Syncs a file that is right already, since its writer may have been killed before it did. Loops
/// that keep a file current come here every few seconds, and must not flush an idle disk each time.
fn sync_once(path: &Path) -> io::Result<()> {
    const MAX_REMEMBERED: usize = 1024;
    static SYNCED: Mutex<BTreeSet<(u64, u64, i64, i64)>> = Mutex::new(BTreeSet::new());
    let synced = || SYNCED.lock().unwrap_or_else(PoisonError::into_inner);
    let version = path
        .metadata()
        .map(|file| (file.dev(), file.ino(), file.ctime(), file.ctime_nsec()))?;
    if synced().contains(&version) {
        return Ok(());
    }
    sync(path)?;
    sync(directory_of(path))?;
    let mut synced = synced();
    if synced.len() >= MAX_REMEMBERED {
        synced.clear();
    }
    synced.insert(version);
    Ok(())
}

/// Makes everything on the file system of `path` outlive a power cut: for trees that another
/// process has written.
pub fn sync_file_system(path: &Path) -> io::Result<()> {
    let opened = File::open(path)?;
    // SAFETY: the descriptor is open, and the call touches no memory of ours.
    if unsafe { libc::syncfs(opened.as_raw_fd()) } == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}
