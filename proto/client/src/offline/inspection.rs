//! Checks a process's offline cache from outside, for `keelson status`. Otherwise damage would show
//! only at a boot without a server.
//!
//! The files vouch for their content. For those that are gone, or were never written, the process
//! keeps an index.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use keelson_files::{Durable, Volatile};
use serde::de::IgnoredAny;

use super::folder::{Folder, MARKER, has_hashed_name};

const INDEX: &str = "index.v1.json";
/// The process goes on writing, so a single pass may miss a file that has just been removed.
const PASSES: usize = 3;

#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("{} cannot be written: {error}", directory.display())]
    Unwritable {
        directory: PathBuf,
        error: io::Error,
    },
    #[error("{} is damaged: {error}", path.display())]
    Damaged { path: PathBuf, error: io::Error },
    #[error("{} is missing", .0.display())]
    Missing(PathBuf),
}

pub(super) fn write_index(directory: &Path, expected: BTreeSet<PathBuf>) -> io::Result<()> {
    Durable.write(
        &directory.join(INDEX),
        &serde_json::to_vec(&expected)?,
        0o600,
    )
}

/// Returns the first fault of the cache in `directory`. It reads all files, and blocks.
pub fn inspect(directory: &Path) -> Result<(), Fault> {
    (1..PASSES).fold(inspect_once(directory), |outcome, _| {
        outcome.or_else(|_| inspect_once(directory))
    })
}

fn inspect_once(directory: &Path) -> Result<(), Fault> {
    let names = Folder::object_files(directory).map_err(unreadable(directory))?;
    let (folders, files): (Vec<_>, Vec<_>) = names
        .iter()
        .map(|name| directory.join(name))
        .partition(|path| path.is_dir());
    let folders = Vec::from_iter(folders.into_iter().filter(|folder| has_hashed_name(folder)));
    // This is first, because a full disk is also why files are missing.
    folders
        .iter()
        .map(PathBuf::as_path)
        .chain([directory])
        .try_for_each(try_writing)?;
    files
        .iter()
        .try_for_each(|file| read::<IgnoredAny>(file).map(drop))?;
    for folder in &folders {
        let list = if folder.join(MARKER).exists() {
            Folder::all_object_files
        } else {
            Folder::object_files
        };
        for name in list(folder).map_err(unreadable(folder))? {
            read::<IgnoredAny>(&folder.join(name))?;
        }
    }
    let index = directory.join(INDEX);
    let expected: Vec<PathBuf> = if index.exists() {
        read(&index)?
    } else {
        Vec::new()
    };
    let missing = expected
        .iter()
        .map(|file| directory.join(file))
        .find(|file| !file.exists());
    missing.map_or(Ok(()), |file| Err(Fault::Missing(file)))
}

/// The draft is removed at once, and other readers of the directory skip it.
fn try_writing(directory: &Path) -> Result<(), Fault> {
    let written = Volatile
        .draft(&directory.join(MARKER), 0o600)
        .and_then(|mut draft| draft.write_all(b"0"));
    written.map_err(|error| Fault::Unwritable {
        directory: directory.to_owned(),
        error,
    })
}

fn read<T: serde::de::DeserializeOwned>(file: &Path) -> Result<T, Fault> {
    keelson_files::read(file)
        .and_then(|json| Ok(serde_json::from_slice(&json)?))
        .map_err(unreadable(file))
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> Fault {
    move |error| match error.kind() {
        ErrorKind::NotFound => Fault::Missing(path.to_owned()),
        _ => Fault::Damaged {
            path: path.to_owned(),
            error,
        },
    }
}
