//! Private directories in which backups are put together and opened. They hold keys and Secrets, so
//! each goes with its owner, and one that a crash has left goes with the next.

use std::fs::File;
use std::path::{Path, PathBuf};

use keelson_files::{Draft, Volatile};
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::store::room;
use keelson_terminal::{Error, Result};
use nix::fcntl::{Flock, FlockArg};

pub struct Workspace {
    directory: PathBuf,
    _owned: Flock<File>,
}

/// What backups keep between two runs.
pub fn state(layout: &Layout) -> PathBuf {
    layout.state().join("backup")
}

/// It is held during a scheduled backup, and during all work on the repositories of volumes.
pub fn lock(layout: &Layout) -> Result<Flock<File>> {
    if state(layout).exists() && try_lock(&state(layout)).is_none() {
        keelson_terminal::output::warn("Waiting for another backup or restore on this server ...");
    }
    files::lock(&state(layout))
}

fn restoring(layout: &Layout) -> PathBuf {
    state(layout).join("restoring")
}

/// Holds scheduled backups back until the result is dropped, so that none is taken of a restored
/// cluster without its volumes.
pub fn hold_for_restore(layout: &Layout) -> Result<Flock<File>> {
    files::lock(&restoring(layout))
}

pub fn is_restoring(layout: &Layout) -> bool {
    restoring(layout).exists() && try_lock(&restoring(layout)).is_none()
}

fn parent(layout: &Layout) -> PathBuf {
    state(layout).join("work")
}

/// A file on a backup's way, which is not synced: it means nothing after a power cut.
pub fn temporary(path: &Path) -> std::io::Result<Draft> {
    Volatile.draft(path, 0o600).map(Draft::without_checksum)
}

/// On the disk that has this path, or would have it.
pub fn free_bytes(path: &Path) -> u64 {
    let disk = path
        .ancestors()
        .find_map(|path| nix::sys::statvfs::statvfs(path).ok());
    disk.map_or(0, |disk| {
        disk.blocks_available().saturating_mul(disk.fragment_size())
    })
}

/// Fails unless a store on the same disk would stay clear of its reserve after `bytes` more.
pub fn require_room(path: &Path, bytes: u64) -> Result<()> {
    let (free, needed) = (free_bytes(path), bytes.saturating_add(room::ENOUGH));
    if free >= needed {
        return Ok(());
    }
    let (path, free, needed) = (path.display(), free >> 20, needed.div_ceil(1 << 20));
    Err(Error::new(format!(
        "the disk of {path} has {free} MiB free, and {needed} MiB are needed"
    ))
    .hint("make room on that disk"))
}

impl Workspace {
    /// Below the cluster's state, if `bytes` fit there.
    pub fn in_state(layout: &Layout, bytes: u64) -> Result<Self> {
        sweep(layout);
        require_room(&layout.state(), bytes)?;
        Self::below(&parent(layout))
    }

    /// For work that somebody has asked for, and that matters most when the cluster's disk is full
    /// or gone.
    pub fn anywhere(layout: &Layout, bytes: u64) -> Result<Self> {
        let (temporary, has_state) = (std::env::temp_dir(), layout.state().is_dir());
        match has_state.then(|| Self::in_state(layout, bytes)) {
            Some(Ok(workspace)) => Ok(workspace),
            Some(Err(_)) if free_bytes(&temporary) < free_bytes(&layout.state()) => {
                Self::below(&parent(layout)).or_else(|_| Self::below(&temporary))
            }
            _ => Self::below(&temporary),
        }
    }

    fn below(parent: &Path) -> Result<Self> {
        files::directory(parent, 0o700)?;
        let directory = parent.join(format!("keelson-backup-{:016x}", rand::random::<u64>()));
        let workspace = Self {
            _owned: files::lock(&directory)?,
            directory,
        };
        // Others can search the directory that is locked.
        files::directory(&workspace.path(), 0o700).map(|()| workspace)
    }

    pub fn path(&self) -> PathBuf {
        self.directory.join("private")
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // What stays is swept later.
        let _ = files::remove(&self.directory);
    }
}

/// None if somebody has the directory's lock, or it is not there.
pub fn try_lock(directory: &Path) -> Option<Flock<File>> {
    Flock::lock(File::open(directory).ok()?, FlockArg::LockExclusiveNonblock).ok()
}

/// Removes the workspaces whose owners have died, and the one of earlier releases.
pub fn sweep(layout: &Layout) {
    let own = files::entries(&parent(layout))
        .into_iter()
        .map(|directory| (directory.clone(), directory));
    let earlier =
        Some((state(layout).join("draft"), state(layout))).filter(|(draft, _)| draft.exists());
    for (directory, locked) in own.chain(earlier) {
        if let Some(_unowned) = try_lock(&locked) {
            let _ = files::remove(&directory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_has_no_owner_is_swept() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        let used = Workspace::below(&parent(&layout))?;
        let left = [
            parent(&layout).join("left/store.db"),
            state(&layout).join("draft/plain"),
        ];
        left.iter()
            .try_for_each(|file| files::write(file, b"secret", 0o600))?;
        sweep(&layout);
        assert!(used.path().is_dir() && !left.iter().any(|file| file.exists()));
        drop(used);
        assert!(files::names(&parent(&layout)).is_empty());
        assert!(Workspace::in_state(&layout, u64::MAX).is_err());
        Ok(())
    }
}
