//! A database's files, as seen without sled: their lock, their size, and a copy of them.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::{Error, Result};

/// What a copy leaves free, so that it raises no alarm and takes nobody's last bytes.
const HEADROOM: u64 = 128 << 20;
const COPY_BUFFER: usize = 1 << 20;

pub enum Lock {
    /// None: there is no database to lock.
    Taken(Option<File>),
    Busy,
}

fn failed(what: &'static str, path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::File {
        what,
        path: path.to_owned(),
        source,
    }
}

/// Takes the lock that sled takes, `flock` on its file.
pub fn try_lock(state: &Path) -> Result<Lock> {
    let path = state.join("db");
    // NFS locks only a file that is open for writing.
    let file = match File::options().read(true).write(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Lock::Taken(None)),
        opened => opened.map_err(failed("read", &path))?,
    };
    match file.try_lock() {
        Ok(()) => Ok(Lock::Taken(Some(file))),
        Err(TryLockError::WouldBlock) => Ok(Lock::Busy),
        Err(TryLockError::Error(source)) => Err(failed("lock", &path)(source)),
    }
}

/// The files at and below `path`, which need not exist.
fn files(path: &Path) -> Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(vec![path.to_owned()]),
        listed => listed.map_err(failed("read", path))?,
    };
    let mut found = Vec::new();
    for entry in entries {
        found.extend(files(&entry.map_err(failed("read", path))?.path())?);
    }
    Ok(found)
}

/// Returns the total size of the files that can be listed, in bytes.
pub fn size(path: &Path) -> u64 {
    files(path)
        .unwrap_or_default()
        .iter()
        .filter_map(|file| file.metadata().ok())
        .map(|file| file.len())
        .sum()
}

/// The copy's content is durable. Its names become so when the database is opened.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    for source in files(from)? {
        let target = to.join(source.strip_prefix(from).unwrap_or(&source));
        fs::create_dir_all(target.parent().unwrap_or(to)).map_err(failed("make", to))?;
        let mut file = File::create_new(&target).map_err(failed("make", &target))?;
        read(&source, |bytes| {
            file.write_all(bytes).map_err(failed("write", &target))
        })?;
        file.sync_all().map_err(failed("sync", &target))?;
    }
    Ok(())
}

pub fn read_through(state: &Path) -> Result<()> {
    files(state)?
        .iter()
        .try_for_each(|file| read(file, |_| Ok(())))
}

/// Not `io::copy`, which cannot say whether the read or the write has failed.
fn read(path: &Path, mut take: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let mut reader =
        BufReader::with_capacity(COPY_BUFFER, File::open(path).map_err(failed("read", path))?);
    loop {
        let bytes = reader.fill_buf().map_err(failed("read", path))?;
        let length = bytes.len();
        if length == 0 {
            return Ok(());
        }
        take(bytes)?;
        reader.consume(length);
    }
}

pub fn has_room(directory: &Path, bytes: u64) -> bool {
    File::open(directory)
        .and_then(|directory| free_space(&directory))
        .is_ok_and(|free| free >= bytes + HEADROOM)
}

/// Bytes that are free to us on the file system of this file or directory. It is open, since to
/// find it by its path anew each time would take longer than the lookup.
pub fn free_space(on: &File) -> io::Result<u64> {
    use std::os::fd::AsRawFd as _;
    // SAFETY: statvfs is plain data for which all zeroes is a value.
    let mut status: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: the descriptor is open, and the kernel fills the structure.
    if unsafe { libc::fstatvfs(on.as_raw_fd(), &mut status) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(status.f_bavail.saturating_mul(status.f_frsize))
}
