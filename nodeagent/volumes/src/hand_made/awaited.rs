//! The marks that keep pods from hand-made volumes until their restores have finished. See
//! [`AWAITED`].

use std::io;
use std::path::{Path, PathBuf};

use keelson_files::Durable;
use keelson_volumes::copier::AWAITED;

use crate::repository::plain_name;

fn file(folder: &Path, uid: &str) -> io::Result<PathBuf> {
    Ok(folder.join(AWAITED).join(plain_name(uid.as_ref())?))
}

/// Returns the mark of the PersistentVolume with this UID, if the volume waits for its restore.
pub fn find(folder: &Path, uid: &str) -> Option<PathBuf> {
    file(folder, uid).ok().filter(|mark| mark.exists())
}

pub(crate) fn begin(folder: &Path, uid: &str) -> io::Result<()> {
    for directory in [folder, &folder.join(AWAITED)] {
        Durable.create_directory(directory, 0o700)?;
    }
    Durable.write(&file(folder, uid)?, &[], 0o600)
}

pub(crate) fn end(folder: &Path, uid: &str) -> io::Result<()> {
    Durable.remove(&file(folder, uid)?)
}
