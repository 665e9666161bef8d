//! Walks and removes directory trees while pods may change them. Nothing is reached by its path, so
//! a symlink that takes the place of a directory leads nowhere.

use std::ffi::OsString;
use std::fs::ReadDir;
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::renameat;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::Handle;
use crate::untrusted::if_found;

/// The maximum depth of directories that a walk enters. Each level holds two descriptors meanwhile.
pub(crate) const MAX_DEPTH: usize = 512;

/// What a walk does where something is mounted below its root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mounts {
    Enter,
    Skip,
}

#[derive(Debug, thiserror::Error)]
#[error("directories are nested more than {MAX_DEPTH} deep")]
pub(crate) struct TooDeep;

/// Returns true if a [`walk`] has failed because the tree is too deep.
pub fn is_too_deep(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<TooDeep>())
}

/// Visits everything below `root`, each directory after its entries, and `root` last. Paths are
/// relative to `root`. Files that are removed meanwhile are left out.
pub fn walk(
    root: &Handle,
    mounts: Mounts,
    mut visit: impl FnMut(&Handle, &Path) -> io::Result<()>,
) -> io::Result<()> {
    descend(root, mounts, |entry| match entry.is_too_deep {
        true => Err(io::Error::other(TooDeep)),
        false => visit(entry.handle, entry.path),
    })?;
    visit(root, Path::new(""))
}

/// Removes `path` and everything below it, however deep. A missing path is no error. A mount point
/// is never entered, and makes the removal fail.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let Some(root) = if_found(Handle::open_unfollowed(path))? else {
        return Ok(());
    };
    if !root.metadata().is_dir() {
        return std::fs::remove_file(path);
    }
    loop {
        let mut has_moved = false;
        descend(&root, Mounts::Skip, |entry| {
            let name = entry.path.file_name().unwrap_or_default();
            let removed = if entry.is_too_deep {
                // A directory that is too deep moves to the top, where the next round finds it.
                has_moved = true;
                renameat(
                    entry.parent,
                    name,
                    &root,
                    format!("deep-{:032x}", rand::random::<u128>()).as_str(),
                )
            } else if entry.handle.metadata().is_dir() {
                unlinkat(entry.parent, name, UnlinkatFlags::RemoveDir)
            } else {
                unlinkat(entry.parent, name, UnlinkatFlags::NoRemoveDir)
            };
            match removed {
                Ok(()) | Err(Errno::ENOENT) => Ok(()),
                Err(errno) => Err(errno.into()),
            }
        })?;
        if !has_moved {
            return std::fs::remove_dir(path);
        }
    }
}

struct Entry<'a> {
    parent: &'a Handle,
    handle: &'a Handle,
    path: &'a Path,
    /// True for a directory that was not entered because of its depth.
    is_too_deep: bool,
}

/// Visits everything below `root`, each directory after its entries.
fn descend(
    root: &Handle,
    mounts: Mounts,
    mut visit: impl FnMut(Entry<'_>) -> io::Result<()>,
) -> io::Result<()> {
    if !root.metadata().is_dir() {
        return Ok(());
    }
    let mut top = std::fs::read_dir(root.path())?;
    let mut entered: Vec<(Handle, ReadDir)> = Vec::new();
    let mut path = PathBuf::new();
    loop {
        let entries = entered.last_mut().map_or(&mut top, |(_, entries)| entries);
        let (handle, is_too_deep) = match next_name(entries)? {
            None => match entered.pop() {
                Some((directory, _)) => (directory, false),
                None => return Ok(()),
            },
            Some(name) => {
                let parent = entered.last().map_or(root, |(directory, _)| directory);
                let found = match mounts {
                    Mounts::Enter => parent.child(&name).map(Some),
                    Mounts::Skip => parent.child_in_same_mount(&name),
                };
                let handle = match found {
                    Ok(Some(handle)) => handle,
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => continue,
                };
                path.push(name);
                let is_directory = handle.metadata().is_dir();
                if is_directory && entered.len() < MAX_DEPTH {
                    let entries = std::fs::read_dir(handle.path())?;
                    entered.push((handle, entries));
                    continue;
                }
                (handle, is_directory)
            }
        };
        let parent = entered.last().map_or(root, |(directory, _)| directory);
        visit(Entry {
            parent,
            handle: &handle,
            path: &path,
            is_too_deep,
        })?;
        path.pop();
    }
}

pub(crate) fn next_name(entries: &mut ReadDir) -> io::Result<Option<OsString>> {
    match entries.next().transpose() {
        // The directory itself was removed.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        entry => Ok(entry?.map(|entry| entry.file_name())),
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};

    use super::*;

    #[test]
    fn a_directory_comes_after_its_entries_and_symlinks_are_not_followed() {
        let directory = tempfile::tempdir().expect("a directory");
        let (root, outside) = (
            directory.path().join("root"),
            directory.path().join("outside"),
        );
        std::fs::create_dir_all(root.join("a/b")).expect("made");
        std::fs::create_dir_all(outside.join("kept")).expect("made");
        std::os::unix::fs::symlink(&outside, root.join("a/b/link")).expect("linked");
        let mut seen = Vec::new();
        let note = |_: &Handle, path: &Path| {
            seen.push(path.display().to_string());
            Ok(())
        };
        walk(&Handle::open(&root).expect("held"), Mounts::Skip, note).expect("walked");
        assert_eq!(seen, ["a/b/link", "a/b", "a", ""]);
        remove_tree(&root).expect("removed");
        remove_tree(&root).expect("gone already");
        assert!(!root.exists() && outside.join("kept").exists());
    }

    #[test]
    fn a_tree_of_any_depth_is_removed_and_its_walk_says_that_it_is_too_deep() {
        // As the agent does at its start.
        let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).expect("the limit");
        setrlimit(Resource::RLIMIT_NOFILE, most, most).expect("raised");
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().join("root");
        std::fs::create_dir(&root).expect("made");
        let mut deepest = Handle::open(&root).expect("held");
        for _ in 0..25_000 {
            std::fs::create_dir(deepest.path().join("d")).expect("made");
            deepest = deepest.child("d".as_ref()).expect("held");
        }
        drop(deepest);
        let walked = walk(&Handle::open(&root).expect("held"), Mounts::Skip, |_, _| {
            Ok(())
        });
        assert!(walked.is_err_and(|error| is_too_deep(&error)));
        remove_tree(&root).expect("removed");
        assert!(!root.exists());
    }
}
