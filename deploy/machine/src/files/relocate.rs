//! Moves and empties directories that may be mount points or links. Such a directory stays where
//! the administrator has put it, and only what is in it moves. A file system's `lost+found` is
//! nobody's data.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use keelson_files::Durable;
use keelson_terminal::{Error, Result};

use crate::files;

pub const LOST_AND_FOUND: &str = "lost+found";
/// Without this file a member's directory has no data, so it comes last and goes first.
const MEMBER_FILE: &str = "member.json";

/// All but [`LOST_AND_FOUND`]. [`MEMBER_FILE`] is the last.
pub fn names(directory: &Path) -> Result<Vec<OsString>> {
    let mut names = files::all_names(directory)?;
    names.retain(|name| name != LOST_AND_FOUND);
    names.sort_by_key(|name| name == MEMBER_FILE);
    Ok(names)
}

/// Removes what is in a directory.
pub fn empty(directory: &Path) -> Result<()> {
    names(directory)?
        .iter()
        .rev()
        .try_for_each(|name| files::remove(&directory.join(name)))
}

/// Copies what is in `from` into `to`. Links below `from` are copied as links.
pub fn copy_contents(from: &Path, to: &Path) -> Result<()> {
    let mode = |metadata: std::fs::Metadata| metadata.permissions().mode() & 0o777;
    files::directory(
        to,
        mode(
            from.metadata()
                .map_err(|error| Error::file("read", from, error))?,
        ),
    )?;
    for name in names(from)? {
        let (from, to) = (from.join(&name), to.join(&name));
        let found = from
            .symlink_metadata()
            .map_err(|error| Error::file("read", &from, error))?;
        if found.is_dir() {
            copy_contents(&from, &to)?;
        } else if found.is_file() {
            files::copy(&from, &to, mode(found))?;
        } else if found.is_symlink() {
            let linked = from
                .read_link()
                .and_then(|target| std::os::unix::fs::symlink(target, &to));
            linked.map_err(|error| Error::file("create", &to, error))?;
        }
    }
    files::sync(to)
}

/// `to` is empty or not there. Nothing goes from `from` before all of it is durable in `to`.
pub fn move_contents(from: &Path, to: &Path) -> Result<()> {
    if !from.is_symlink() && !to.is_symlink() {
        let is_fixed = |kind| matches!(kind, ErrorKind::CrossesDevices | ErrorKind::ResourceBusy);
        match Durable.rename(from, to) {
            Err(error)
                if is_fixed(error.kind()) || error.kind() == ErrorKind::DirectoryNotEmpty => {}
            renamed => return renamed.map_err(|error| Error::file("move", from, error)),
        }
    }
    if !names(to)?.is_empty() {
        return Err(Error::new(format!(
            "cannot move {} to {}, which is not empty",
            from.display(),
            to.display()
        )));
    }
    if let Err(error) = copy_contents(from, to) {
        // Half a copy would keep the disk full.
        return empty(to).and(Err(error));
    }
    empty(from)?;
    // A mount point or a link stays.
    let _ = std::fs::remove_dir(from);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_moves_out_of_a_disk_and_into_it_and_the_disk_stays() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let at = |path: &str| root.path().join(path);
        for file in ["disk/log/1", "disk/lost+found/#1", "new/log/1"] {
            files::write(&at(file), file.as_bytes(), 0o600)?;
        }
        std::os::unix::fs::symlink("disk", at("member")).expect("a link");
        assert!(move_contents(&at("new"), &at("member")).is_err());
        move_contents(&at("member"), &at("aside"))?;
        move_contents(&at("new"), &at("member"))?;
        assert_eq!(
            [
                files::text(&at("aside/log/1"))?,
                files::text(&at("disk/log/1"))?
            ],
            ["disk/log/1", "new/log/1"]
        );
        assert!(at("member").is_symlink() && at("disk/lost+found/#1").exists());
        assert!(!at("new").exists() && !at("aside/lost+found").exists());
        Ok(())
    }
}
