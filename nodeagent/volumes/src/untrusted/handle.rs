//! A handle of a file of any type, which holds the file without opening it (`O_PATH`). It stays
//! with the same file, whatever becomes of the name.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat, openat2, readlinkat};
use nix::sys::stat::Mode;

const HOLD: OFlag = OFlag::O_PATH.union(OFlag::O_CLOEXEC);

#[derive(Debug)]
pub struct Handle {
    file: File,
    metadata: Metadata,
}

impl Handle {
    fn new(descriptor: OwnedFd) -> io::Result<Handle> {
        let file = File::from(descriptor);
        Ok(Handle {
            metadata: file.metadata()?,
            file,
        })
    }

    /// Holds the file at a path whose names the agent or the administrator chose. Symlinks in the
    /// path are followed.
    pub fn open(path: &Path) -> io::Result<Handle> {
        Handle::new(open(path, HOLD, Mode::empty())?)
    }

    /// Like [`Handle::open`], but a symlink at the end of the path is held itself.
    pub fn open_unfollowed(path: &Path) -> io::Result<Handle> {
        Handle::new(open(path, HOLD | OFlag::O_NOFOLLOW, Mode::empty())?)
    }

    /// Holds the file at an absolute path that had no symlink in it when it was checked. Fails if
    /// the path has one now.
    pub fn open_without_symlinks(path: &Path) -> io::Result<Handle> {
        let handle = path
            .iter()
            .try_fold(Handle::open(Path::new("/"))?, |above, name| {
                above.child(name)
            })?;
        if handle.metadata.is_symlink() {
            Err(io::Error::other("it has become a link"))
        } else {
            Ok(handle)
        }
    }

    /// Holds an entry of this directory. A symlink is held itself, and not followed.
    pub fn child(&self, name: &OsStr) -> io::Result<Handle> {
        Handle::new(openat(self, name, HOLD | OFlag::O_NOFOLLOW, Mode::empty())?)
    }

    /// Like [`Handle::child`], but returns `None` if something is mounted on the entry.
    pub(crate) fn child_in_same_mount(&self, name: &OsStr) -> io::Result<Option<Handle>> {
        let how = OpenHow::new()
            .flags(HOLD | OFlag::O_NOFOLLOW)
            .resolve(ResolveFlag::RESOLVE_NO_XDEV);
        match openat2(self, name, how) {
            Err(nix::errno::Errno::EXDEV) => Ok(None),
            opened => Handle::new(opened?).map(Some),
        }
    }

    /// Holds the file that `path` names for a process that has this directory as its root.
    pub fn resolve(&self, path: &Path) -> io::Result<Handle> {
        Handle::new(openat2(
            self,
            path,
            OpenHow::new()
                .flags(HOLD)
                .resolve(ResolveFlag::RESOLVE_IN_ROOT),
        )?)
    }

    /// Returns the metadata from when the handle was created.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns a path in /proc that names this very file, for calls that take no descriptor.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }

    /// Returns the target of a symlink.
    pub fn target(&self) -> io::Result<PathBuf> {
        Ok(readlinkat(self, "")?.into())
    }

    /// Opens a regular file for reading, and refuses every other type.
    pub fn reader(&self) -> io::Result<File> {
        if !self.metadata.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        // Without O_NONBLOCK the call would wait for a process that holds a lease on the file.
        Ok(open(
            &self.path(),
            OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC,
            Mode::empty(),
        )?
        .into())
    }

    /// Reads the first `limit` bytes of a regular file.
    pub fn read_start(&self, limit: u64) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.reader()?.take(limit).read_to_end(&mut content)?;
        Ok(content)
    }

    /// Reads all of a regular file, and fails if it has more than `limit` bytes.
    pub fn read(&self, limit: u64) -> io::Result<Vec<u8>> {
        if self.metadata.is_file() && self.metadata.len() > limit {
            return Err(io::Error::new(
                io::ErrorKind::FileTooLarge,
                format!("it is larger than {limit} bytes"),
            ));
        }
        self.read_start(limit)
    }
}

impl AsFd for Handle {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_regular_files_within_the_root_and_the_limit_are_read() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().join("root");
        std::fs::create_dir(&root).expect("made");
        std::fs::write(directory.path().join("outside"), "secret").expect("written");
        std::fs::write(root.join("file"), "text").expect("written");
        File::create(root.join("huge"))
            .and_then(|file| file.set_len(1 << 40))
            .expect("a sparse file");
        nix::unistd::mkfifo(&root.join("pipe"), Mode::S_IRWXU).expect("a pipe");
        symlink("/file", root.join("inside")).expect("linked");
        symlink("../outside", root.join("out")).expect("linked");
        symlink("loop", root.join("loop")).expect("linked");

        let root = Handle::open(&root).expect("held");
        let read = |name: &str| root.resolve(Path::new(name)).and_then(|file| file.read(16));
        assert_eq!(read("inside").expect("read"), b"text");
        for name in ["huge", "pipe", "out", "../outside", "loop", "."] {
            assert!(read(name).is_err(), "{name}");
        }
        assert_eq!(
            root.resolve(Path::new("huge"))
                .and_then(|file| file.read_start(3))
                .expect("read"),
            [0; 3]
        );
        assert!(
            Handle::open(Path::new("/dev/zero"))
                .expect("held")
                .read(16)
                .is_err()
        );
    }
}
