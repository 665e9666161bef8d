//! Files that are either the old or the new, never half of one.

use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use keelson_objects::schema::{Limits, parse_yaml};
use nix::fcntl::{Flock, FlockArg};

use crate::error::{Error, Result};

/// The mode of directories that are created on the way to another one, such as /var/lib.
const PARENTS: u32 = 0o755;

/// Writes a file whole. One that is right already stays, which needs no room on the disk.
pub fn write(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    let is_alike =
        path.symlink_metadata().is_ok_and(|old| old.len() == content.len() as u64 && old.mode() & 0o777 == mode);
    if is_alike && std::fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    replace(path, content, mode)
}

pub fn copy(from: &Path, to: &Path, mode: u32) -> Result<()> {
    replace(to, File::open(from).map_err(|error| Error::file("read", from, error))?, mode)
}

/// Beside its place, synced, then renamed into it.
fn replace(path: &Path, mut content: impl Read, mode: u32) -> Result<()> {
    // A command and the supervisor may write the same file.
    let beside = path.with_added_extension(format!("{}.new", std::process::id()));
    let written = (|| {
        if let Some(parent) = path.parent() {
            create_directory(parent, PARENTS)?;
        }
        // One that is there has a mode and an owner of its own.
        let _ = std::fs::remove_file(&beside);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&beside)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        io::copy(&mut content, &mut file)?;
        file.sync_all()?;
        std::fs::rename(&beside, path)
    })();
    if let Err(error) = written {
        let _ = std::fs::remove_file(&beside);
        return Err(Error::file("write", path, error));
    }
    path.parent().map_or(Ok(()), sync)
}

/// Makes the names in a directory outlive a power cut.
pub fn sync(directory: &Path) -> Result<()> {
    File::open(directory).and_then(|opened| opened.sync_all()).map_err(|error| Error::file("sync", directory, error))
}

pub fn rename(from: &Path, to: &Path) -> Result<()> {
    std::fs::rename(from, to).map_err(|error| Error::file("move", from, error))
}

pub fn text(path: &Path) -> Result<String> {
    keelson_formats::text::read(path).map_err(|error| Error::file("read", path, error))
}

/// Of what is in a directory, sorted; none if it is not there.
pub fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// The paths of what is in a directory, sorted.
pub fn entries(directory: &Path) -> Vec<PathBuf> {
    names(directory).iter().map(|name| directory.join(name)).collect()
}

/// Whether a file in a directory of YAML files counts. Editors leave hidden files and copies there.
pub fn is_yaml(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    !name.starts_with('.') && [".yaml", ".yml", ".json"].iter().any(|ending| name.ends_with(ending))
}

/// A YAML file that a user wrote.
pub fn yaml(path: &Path) -> Result<serde_json::Value> {
    let text = text(path)?;
    let parsed = parse_yaml(text.as_bytes(), &Limits::default());
    parsed.map(|parsed| parsed.value).map_err(|error| Error::tried(format!("read {}", path.display()), error))
}

/// Tells a file from one that takes its place, without reading either.
pub fn stamp(path: &Path) -> Option<String> {
    let file = path.metadata().ok()?;
    Some(format!("{}-{}-{}.{}", file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
}

/// Makes a directory and those above it; the last one gets the mode if it is new.
pub fn directory(path: &Path, mode: u32) -> Result<()> {
    create_directory(path, mode).map_err(|error| Error::file("create", path, error))
}

/// Modes are set whatever the umask is.
fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    if path.is_dir() || path.as_os_str().is_empty() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), |parent| create_directory(parent, PARENTS))?;
    match std::fs::DirBuilder::new().mode(mode).create(path) {
        Ok(()) => std::fs::set_permissions(path, Permissions::from_mode(mode)),
        Err(_) if path.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

/// A directory for one process at a time, until the lock is dropped. It is made if it is not there.
pub fn lock(path: &Path) -> Result<Flock<File>> {
    loop {
        // Who can open it can lock it.
        directory(path, 0o711)?;
        let lock = File::open(path).and_then(|opened| {
            Flock::lock(opened, FlockArg::LockExclusive).map_err(|(_, error)| io::Error::from(error))
        });
        // Whoever had it before may have removed it.
        let inode = |metadata: io::Result<std::fs::Metadata>| metadata.map(|metadata| metadata.ino()).ok();
        match lock {
            Ok(lock) if inode(lock.metadata()) == inode(path.metadata()) => return Ok(lock),
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(Error::file("lock", path, error)),
            _ => {}
        }
    }
}

/// Removes a file or a tree if it is there.
pub fn remove(path: &Path) -> Result<()> {
    let removed = match std::fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => remove_directory(path),
        Ok(_) => std::fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::file("remove", path, error)),
        _ => Ok(()),
    }
}

/// A mount point cannot go: it stays empty, and so do the directories above it.
fn remove_directory(path: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => {
            std::fs::read_dir(path)?.try_for_each(|entry| {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    remove_directory(&entry.path())
                } else {
                    std::fs::remove_file(entry.path())
                }
            })
        }
        removed => removed,
    }
}

/// Removes a tree, and the directories between it and `root` that are empty then.
pub fn remove_with_place(path: &Path, root: &Path) -> Result<()> {
    remove(path)?;
    path.parent().into_iter().for_each(|place| remove_if_empty(place, root));
    Ok(())
}

/// Removes a directory and those between it and `root`, as far as they are empty.
pub fn remove_if_empty(directory: &Path, root: &Path) {
    for place in directory.ancestors().take_while(|place| *place != root) {
        if std::fs::remove_dir(place).is_err() {
            break;
        }
    }
}
