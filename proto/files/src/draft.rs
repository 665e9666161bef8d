//! A file that is being written beside its final name.
//!
//! The drafts of a directory are numbered from 0, and each is locked while its writer lives. A
//! writer takes the first number that is not locked, so what a crash has left goes with the next
//! write to that directory, and nobody has to list it.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::{Durability, checksum, directory_of};

const PREFIX: &str = ".keelson-draft-";
/// How many drafts one directory may hold at a time.
const MAX_DRAFTS: u32 = 4096;

/// For those who list a directory that is written to.
pub fn is_draft(name: impl AsRef<OsStr>) -> bool {
    name.as_ref()
        .as_encoded_bytes()
        .starts_with(PREFIX.as_bytes())
}

/// Not buffered. It is removed unless it is committed.
#[derive(Debug)]
pub struct Draft {
    durability: Durability,
    file: File,
    path: PathBuf,
    target: PathBuf,
    checksum: Option<crc32fast::Hasher>,
    is_renamed: bool,
}

impl Draft {
    pub(crate) fn create(durability: Durability, target: &Path, mode: u32) -> io::Result<Draft> {
        let numbered = |number: u32| directory_of(target).join(format!("{PREFIX}{number}"));
        for number in 0..MAX_DRAFTS {
            let path = numbered(number);
            remove_if_abandoned(&path);
            let file = match File::options()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&path)
            {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
                created => created?,
            };
            // Another writer may have taken it for abandoned just now. Where there are no locks,
            // nobody does.
            if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) || !is_at(&file, &path) {
                continue;
            }
            (number + 1..MAX_DRAFTS).find(|later| !remove_if_abandoned(&numbered(*later)));
            let (target, checksum) = (target.to_owned(), Some(crc32fast::Hasher::new()));
            let draft = Draft {
                durability,
                file,
                path,
                target,
                checksum,
                is_renamed: false,
            };
            // The umask has taken bits away.
            draft.file.set_permissions(Permissions::from_mode(mode))?;
            return Ok(draft);
        }
        Err(io::Error::other(format!(
            "its directory has {MAX_DRAFTS} files named {PREFIX}*"
        )))
    }

    /// For a file that will be changed in place.
    pub fn without_checksum(mut self) -> Draft {
        self.checksum = None;
        self
    }

    /// Where it can be read before it is committed.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Gives it its name, in the place of any file that has it.
    pub fn commit(self) -> io::Result<()> {
        let target = self.target.clone();
        self.commit_as(&target)
    }

    /// The same with another name in its directory.
    pub fn commit_as(mut self, target: &Path) -> io::Result<()> {
        if let Some(hasher) = self.checksum.take() {
            checksum::set(&self.file, hasher.finalize(), self.file.metadata()?.len());
        }
        if self.durability == Durability::Durable {
            self.file.sync_all()?;
        }
        fs::rename(&self.path, target)?;
        self.is_renamed = true;
        let durability = self.durability;
        // A binary cannot be started while it is open for writing.
        drop(self);
        durability.sync(directory_of(target))
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        self.checksum
            .iter_mut()
            .for_each(|hasher| hasher.update(&bytes[..written]));
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_renamed && is_at(&self.file, &self.path) {
            // The next write removes what stays.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Returns whether there was a draft. Only the holder of a draft's lock takes its name away.
fn remove_if_abandoned(path: &Path) -> bool {
    // NFS locks only what is open for writing.
    let Ok(file) = File::options()
        .write(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)
    else {
        return false;
    };
    if file.try_lock().is_ok() && is_at(&file, path) {
        // One that stays only keeps its number.
        let _ = fs::remove_file(path);
    }
    true
}

fn is_at(file: &File, path: &Path) -> bool {
    let identity =
        |metadata: io::Result<fs::Metadata>| metadata.map(|found| (found.dev(), found.ino())).ok();
    identity(file.metadata()).is_some_and(|own| Some(own) == identity(path.symlink_metadata()))
}
