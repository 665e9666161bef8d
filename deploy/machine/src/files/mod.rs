//! `keelson_files` with the errors of this command. Every change is durable when its function
//! returns, unless that says otherwise.

mod reading;
pub mod relocate;
pub mod seal;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keelson_files::{Draft, Durability, Durable, PARENTS, Volatile};
use keelson_formats::json::Limits;
use keelson_formats::yaml::parse_yaml;
use keelson_terminal::{Error, Result};
use nix::fcntl::{AT_FDCWD, Flock, FlockArg, RenameFlags, renameat2};
pub use reading::{
    Checked, Fault, exists, if_intact, is_damaged, json_or_default, read_checked, retried,
};

/// Writes a file whole, and creates its directory. One that is right already stays, which needs no
/// room on the disk.
pub fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    write_as(Durable, path, content, mode)
}

/// The same without a sync, for what means nothing after a reboot.
pub fn write_volatile(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    write_as(Volatile, path, content, mode)
}

fn write_as(durability: Durability, path: &Path, content: &[u8], mode: u32) -> Result<()> {
    let written =
        create_parent(durability, path).and_then(|()| durability.write(path, content, mode));
    written.map_err(|error| Error::file("write", path, error))
}

/// A file whose content comes in pieces. It shows under its name when it is committed.
pub fn draft(path: &Path, mode: u32) -> Result<Draft> {
    let draft = create_parent(Durable, path).and_then(|()| Durable.draft(path, mode));
    draft.map_err(|error| Error::file("write", path, error))
}

fn create_parent(durability: Durability, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| {
        durability.create_directory(parent, PARENTS)
    })
}

pub fn copy(from: &Path, to: &Path, mode: u32) -> Result<()> {
    let mut content = File::open(from).map_err(|error| Error::file("read", from, error))?;
    let mut draft = draft(to, mode)?;
    io::copy(&mut content, &mut draft)
        .and_then(|_| draft.commit())
        .map_err(|error| Error::file("write", to, error))
}

/// Makes the content of a file, or the names in a directory, outlive a power cut.
pub fn sync(path: &Path) -> Result<()> {
    keelson_files::sync(path).map_err(|error| Error::file("sync", path, error))
}

pub fn rename(from: &Path, to: &Path) -> Result<()> {
    Durable
        .rename(from, to)
        .map_err(|error| Error::file("move", from, error))
}

/// Swaps two entries of one directory in a single step.
pub fn exchange(one: &Path, other: &Path) -> Result<()> {
    let swapped = renameat2(AT_FDCWD, one, AT_FDCWD, other, RenameFlags::RENAME_EXCHANGE);
    swapped.map_err(|error| Error::file("replace", other, error.into()))?;
    sync(&other.with_file_name(""))
}

pub fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|error| Error::file("read", path, error))
}

/// What was written here as JSON. None if the file is missing or damaged.
pub fn json<T: serde::de::DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&keelson_files::read(path).ok()?).ok()
}

pub fn text(path: &Path) -> Result<String> {
    keelson_formats::text::read(path).map_err(|error| Error::file("read", path, error))
}

/// Returns the sorted names of a directory's entries, or none if the directory does not exist.
pub fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.retain(|name| !keelson_files::is_draft(name));
    names.sort();
    names
}

/// Unlike [`names`], it fails if it cannot read them all, and has the drafts too. For whoever acts
/// on a file's absence.
pub fn all_names(directory: &Path) -> Result<Vec<OsString>> {
    let listed = std::fs::read_dir(directory)
        .and_then(|all| all.map(|entry| Ok(entry?.file_name())).collect());
    let mut names: Vec<OsString> = match listed as io::Result<_> {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| Error::file("read", directory, error))?,
    };
    names.sort();
    Ok(names)
}

/// The paths of what is in a directory, sorted.
pub fn entries(directory: &Path) -> Vec<PathBuf> {
    names(directory)
        .iter()
        .map(|name| directory.join(name))
        .collect()
}

/// A YAML file that a user wrote.
pub fn yaml(path: &Path) -> Result<serde_json::Value> {
    let text = text(path)?;
    let parsed = parse_yaml(text.as_bytes(), &Limits::default());
    parsed
        .map(|parsed| parsed.value)
        .map_err(|error| Error::tried(format!("read {}", path.display()), error))
}

/// Tells a file from one that takes its place, without reading either.
pub fn stamp(path: &Path) -> Option<String> {
    let file = path.metadata().ok()?;
    Some(format!(
        "{}-{}-{}.{}",
        file.ino(),
        file.len(),
        file.mtime(),
        file.mtime_nsec()
    ))
}

/// Makes a directory and those above it; the last one gets the mode if it is new.
pub fn directory(path: &Path, mode: u32) -> Result<()> {
    Durable
        .create_directory(path, mode)
        .map_err(|error| Error::file("create", path, error))
}

/// A directory for one process at a time, until the lock is dropped. It is made if it is not there.
pub fn lock(path: &Path) -> Result<Flock<File>> {
    loop {
        // Any user who can open the directory can lock it.
        directory(path, 0o711)?;
        let lock = File::open(path).and_then(|opened| {
            Flock::lock(opened, FlockArg::LockExclusive)
                .map_err(|(_, error)| io::Error::from(error))
        });
        // Whoever had it before may have removed it.
        let inode =
            |metadata: io::Result<std::fs::Metadata>| metadata.map(|metadata| metadata.ino()).ok();
        match lock {
            Ok(lock) if inode(lock.metadata()) == inode(path.metadata()) => return Ok(lock),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::file("lock", path, error));
            }
            _ => {}
        }
    }
}

/// The same without waiting. Returns `None` if another process has the lock.
pub fn try_lock(path: &Path) -> Result<Option<Flock<File>>> {
    directory(path, 0o700)?;
    let opened = File::open(path).map_err(|error| Error::file("lock", path, error))?;
    Ok(Flock::lock(opened, FlockArg::LockExclusiveNonblock).ok())
}

/// Removes a file or a tree if it is there.
pub fn remove(path: &Path) -> Result<()> {
    remove_around_mounts(path).map_err(|error| Error::file("remove", path, error))
}

/// A mount point cannot go: it stays empty, and so do the directories above it.
fn remove_around_mounts(path: &Path) -> io::Result<()> {
    match Durable.remove(path) {
        Err(error) if error.kind() == ErrorKind::ResourceBusy && path.is_dir() => {
            std::fs::read_dir(path)?.try_for_each(|entry| remove_around_mounts(&entry?.path()))
        }
        removed => removed,
    }
}

/// Removes a tree, and the directories between it and `root` that are empty then.
pub fn remove_with_parents(path: &Path, root: &Path) -> Result<()> {
    remove(path)?;
    path.parent()
        .into_iter()
        .for_each(|directory| remove_if_empty(directory, root));
    Ok(())
}

/// Removes a directory and those between it and `root`, as far as they are empty.
pub fn remove_if_empty(directory: &Path, root: &Path) {
    for path in directory.ancestors().take_while(|path| *path != root) {
        if std::fs::remove_dir(path).is_err() {
            break;
        }
    }
}
