//! Lists a volume in the order of a snapshot: by name, and each directory before what is in it.
//! Nothing is reached by its path.

use std::ffi::OsString;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use keelson_volumes::copier::TOP;

use crate::entry::Entry;
use crate::untrusted::{Handle, MAX_DEPTH, TooDeep, if_found, next_name};

/// The maximum number of entries in the directories of one path together. They are in memory at
/// once, because restic has all entries of a directory in one blob.
const MAX_ENTRIES: usize = 2_000_000;

pub struct Found {
    pub entry: Entry,
    pub handle: Arc<Handle>,
    /// See [`Entry::is_settled`].
    pub is_settled: bool,
}

struct Directory {
    handle: Arc<Handle>,
    path: PathBuf,
    names: std::vec::IntoIter<OsString>,
    /// The number of entries in this directory and the directories above it.
    entries: usize,
}

/// An iterator over a volume's files. Each error names its file, and the walk goes on after an
/// error.
pub struct Walk {
    volume: PathBuf,
    top: Option<Found>,
    entered: Vec<Directory>,
}

pub fn unreadable(path: &Path, error: &io::Error) -> String {
    format!(
        "cannot read {:.300}: {error}",
        path.strip_prefix(TOP).unwrap_or(path).to_string_lossy()
    )
}

impl Walk {
    pub fn new(volume: &Path) -> io::Result<Walk> {
        let mut walk = Walk {
            volume: volume.to_owned(),
            top: None,
            entered: Vec::new(),
        };
        let top = walk.visit(TOP.into(), || Handle::open(volume));
        walk.top = Some(top.map_err(|error| io::Error::other(unreadable(volume, &error)))?);
        Ok(walk)
    }

    fn visit(
        &mut self,
        path: PathBuf,
        open: impl FnOnce() -> io::Result<Handle>,
    ) -> io::Result<Found> {
        let (before, handle) = (Timestamp::now(), Arc::new(open()?));
        let entry = Entry::read(&handle, &path)?;
        let is_settled = entry.is_settled(before) && entry.is_settled(Timestamp::now());
        if handle.metadata().is_dir() {
            self.enter(handle.clone(), path)?;
        }
        Ok(Found {
            entry,
            handle,
            is_settled,
        })
    }

    fn enter(&mut self, handle: Arc<Handle>, path: PathBuf) -> io::Result<()> {
        if self.entered.len() > MAX_DEPTH {
            return Err(io::Error::other(TooDeep));
        }
        let above = self.entered.last().map_or(0, |directory| directory.entries);
        let (mut listing, mut names) = (std::fs::read_dir(handle.path())?, Vec::new());
        while let Some(name) = next_name(&mut listing)? {
            names.push(name);
            if above + names.len() > MAX_ENTRIES {
                return Err(io::Error::other(format!(
                    "with those above it, the directory has more than {MAX_ENTRIES} entries"
                )));
            }
        }
        // A name that is deleted and created meanwhile can be listed twice.
        names.sort_unstable();
        names.dedup();
        self.entered.push(Directory {
            handle,
            path,
            entries: above + names.len(),
            names: names.into_iter(),
        });
        Ok(())
    }
}

impl Iterator for Walk {
    type Item = Result<Found, String>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(top) = self.top.take() {
            return Some(Ok(top));
        }
        loop {
            let directory = self.entered.last_mut()?;
            let Some(name) = directory.names.next() else {
                self.entered.pop();
                // A volume that has moved may be freed, which would look as if its pod had deleted
                // the files.
                if self.entered.is_empty() && !self.volume.exists() {
                    return Some(Err("the volume has left the node meanwhile".to_owned()));
                }
                continue;
            };
            let (parent, path) = (directory.handle.clone(), directory.path.join(&name));
            let open = || {
                parent
                    .child_in_same_mount(&name)?
                    .ok_or_else(|| io::Error::other("something is mounted there"))
            };
            match if_found(self.visit(path.clone(), open)) {
                // Sockets are left out, since a socket means nothing without the process that
                // listens on it.
                Ok(Some(found)) if !found.handle.metadata().file_type().is_socket() => {
                    return Some(Ok(found));
                }
                Ok(_) => {}
                Err(error) => return Some(Err(unreadable(&path, &error))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_becomes_a_symlink_leads_nowhere() {
        for steps_before in 0..3 {
            let top = tempfile::tempdir().unwrap();
            let path = |below: &str| top.path().join(below);
            for directory in ["v/d", "outside"] {
                std::fs::create_dir_all(path(directory)).unwrap();
                std::fs::write(path(directory).join("f"), directory).unwrap();
            }
            let mut walk = Walk::new(&path("v")).unwrap();
            let early = Vec::from_iter(walk.by_ref().take(steps_before + 1));
            std::fs::rename(path("v/d"), path("v/e")).unwrap();
            std::os::unix::fs::symlink(path("outside"), path("v/d")).unwrap();
            let read = Vec::from_iter(
                early
                    .into_iter()
                    .chain(walk)
                    .filter_map(|found| found.unwrap().handle.read(99).ok()),
            );
            assert_eq!(read, vec![b"v/d"; steps_before.min(1)]);
        }
    }
}
