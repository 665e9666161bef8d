//! The file operations that the journal needs, and no others: what a power cut can undo is decided
//! here.
//!
//! A write is certain after [`File::sync`], a new name or a changed one after
//! [`Files::sync_directory`].

use std::fs;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The operations on the journal's directory. Tests substitute a directory that can lose power.
pub trait Files: Send + Sync + 'static {
    /// Returns the file names in the directory, in no particular order.
    fn list(&self) -> io::Result<Vec<String>>;
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;
    /// Creates a file that reads as `length` zeroes, and reserves its disk space.
    fn create(&self, name: &str, length: u64) -> io::Result<Arc<dyn File>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
    fn sync_directory(&self) -> io::Result<()>;
    /// Returns a checksum salt for a new segment, which tells its frames from stale ones in a
    /// reused file.
    fn salt(&self) -> u32 {
        rand::random()
    }
}

/// An open journal file, which is read and written at explicit offsets.
pub trait File: Send + Sync + 'static {
    fn length(&self) -> io::Result<u64>;
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Returns when all that was written before is on the disk.
    fn sync(&self) -> io::Result<()>;
}

/// Implements [`Files`] on a real directory.
pub struct Directory {
    path: PathBuf,
}

impl Directory {
    /// Opens the directory, creating it if needed, and syncs its parent so that it survives a power
    /// loss.
    pub fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        path.parent().map_or(Ok(()), keelson_files::sync)?;
        Ok(Self {
            path: path.to_owned(),
        })
    }
}

impl Files for Directory {
    fn list(&self) -> io::Result<Vec<String>> {
        fs::read_dir(&self.path)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(
            fs::File::options()
                .read(true)
                .write(true)
                .open(self.path.join(name))?,
        ))
    }

    fn create(&self, name: &str, length: u64) -> io::Result<Arc<dyn File>> {
        let path = self.path.join(name);
        let file = fs::File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(&path)?;
        let reserved = reserve(&file, length);
        if reserved.is_err() {
            // A partly allocated file would only waste space on a full disk.
            let _ = fs::remove_file(&path);
        }
        reserved?;
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        keelson_files::Volatile.rename(&self.path.join(from), &self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync_directory(&self) -> io::Result<()> {
        keelson_files::sync(&self.path)
    }
}

/// Allocates the file's disk space now, so that a full disk shows when a file is created and not in
/// the middle of a write.
fn reserve(file: &fs::File, length: u64) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;
    let length = libc::off_t::try_from(length).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open for the time of the call, which touches no memory of ours.
    match unsafe { libc::posix_fallocate(file.as_raw_fd(), 0, length) } {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

impl File for fs::File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()?;
        // A file that somebody has deleted takes writes and syncs as before, and loses them all
        // when it is closed.
        if self.metadata()?.nlink() == 0 {
            Err(io::Error::other("its file has been deleted"))
        } else {
            Ok(())
        }
    }
}
