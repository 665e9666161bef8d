//! Reads keys and settings so that a read that fails is taken neither for damage nor for a missing
//! file.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use keelson_files::damage::{Failure, examine};
use keelson_terminal::{Error, Result};

/// Why a file cannot be used.
pub enum Fault {
    Damaged(PathBuf, String),
    /// Nothing is known about it, so nothing may be done to it.
    Unreadable(Error),
}

pub type Checked<T> = Result<T, Fault>;

/// A file that is missing counts as damaged.
pub fn read_checked<T>(file: &Path, read: impl Fn(&Path) -> io::Result<T>) -> Checked<T> {
    examine(|| read(file)).map_err(|failure| match failure {
        Failure::Inconclusive(error) if error.kind() != ErrorKind::NotFound => {
            Fault::Unreadable(Error::file("read", file, error))
        }
        Failure::Damaged(error) | Failure::Inconclusive(error) => {
            Fault::Damaged(file.to_owned(), error.to_string())
        }
    })
}

pub fn is_damaged<T>(checked: Checked<T>) -> Checked<bool> {
    match checked {
        Err(unreadable @ Fault::Unreadable(_)) => Err(unreadable),
        checked => Ok(checked.is_err()),
    }
}

/// None if the file is missing or damaged, and may be made anew.
pub fn if_intact<T>(file: &Path, how: impl Fn(&Path) -> io::Result<T>) -> Result<Option<T>> {
    match read_checked(file, how) {
        Err(Fault::Unreadable(error)) => Err(error),
        read => Ok(read.ok()),
    }
}

/// For JSON that the supervisor writes anew if it is missing or damaged.
pub fn json_or_default<T: Default + serde::de::DeserializeOwned>(file: &Path) -> Result<T> {
    Ok(if_intact(file, keelson_files::read)?
        .and_then(|json| serde_json::from_slice(&json).ok())
        .unwrap_or_default())
}

/// Reads again after a read error that may pass.
pub fn retried<T>(read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    examine(read).map_err(|(Failure::Damaged(error) | Failure::Inconclusive(error))| error)
}

/// Unlike [`Path::exists`], it does not take an error for the file's absence. For whoever makes a
/// key if there is none.
pub fn exists(file: &Path) -> Result<bool> {
    retried(|| file.try_exists()).map_err(|error| Error::file("read", file, error))
}
