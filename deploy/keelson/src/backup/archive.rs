//! A backup's form: a gzipped tar of the store's snapshot and the configuration directory, sealed if there is a passphrase.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use nix::fcntl::Flock;

use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::pki::Pairs;
use crate::{files, keys, seal, store};

pub const SNAPSHOT: &str = "store.db";
/// More than a rotation of keys has steps.
const ATTEMPTS: usize = 6;

/// A backup that is whole. It goes when this is dropped, and no other is taken until then.
pub struct Taken {
    pub file: PathBuf,
    directory: PathBuf,
    _alone: Flock<File>,
}

impl Drop for Taken {
    fn drop(&mut self) {
        // What stays is written over by the next one.
        let _ = files::remove(&self.directory);
    }
}

pub async fn take(layout: &Layout, passphrase: Option<&str>) -> Result<Taken> {
    let place = layout.state().join("backup");
    let directory = place.join("draft");
    let mut taken = Taken { _alone: files::lock(&place)?, file: directory.join("plain"), directory };
    files::directory(&taken.directory, 0o700)?;
    save_with_matching_keys(layout, &taken.directory.join(SNAPSHOT), &taken.file).await?;
    if let Some(passphrase) = passphrase {
        let plain = std::mem::replace(&mut taken.file, taken.directory.join("sealed"));
        let sealed = || seal::seal(File::open(&plain)?, File::create(&taken.file)?, passphrase, seal::MANY_ROUNDS);
        sealed().map_err(|error| Error::file("write", &taken.file, error))?;
    }
    Ok(taken)
}

/// A rotation between the snapshot and the copy of the keys could drop the key that the snapshot's Secrets need.
async fn save_with_matching_keys(layout: &Layout, snapshot: &Path, file: &Path) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let generation = keys::load(layout)?.generation;
        files::remove(snapshot)?;
        store::download(&store::Access::new(layout, store::Endpoints::default())?, snapshot).await?;
        pack(layout, snapshot, file).map_err(|error| Error::file("write", file, error))?;
        if keys::load(layout)?.generation == generation {
            return Ok(());
        }
    }
    Err(Error::new("the cluster's keys keep changing").hint("take the backup when `keelson keys` has finished"))
}

fn pack(layout: &Layout, snapshot: &Path, file: &Path) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(File::create(file)?, Compression::fast()));
    let pairs = Pairs::lock(layout).map_err(io::Error::other)?;
    for name in files::names(&layout.configuration()) {
        let (path, inside) = (layout.configuration().join(&name), Layout::new("").configuration().join(&name));
        // A token may be revoked since. With the schedule, a restore for a trial would delete the real cluster's backups.
        if name == "tokens" || path == layout.backup_schedule() || name.ends_with(".new") {
            continue;
        }
        if path.is_dir() { archive.append_dir_all(inside, path) } else { archive.append_path_with_name(path, inside) }?;
    }
    drop(pairs);
    archive.append_path_with_name(snapshot, SNAPSHOT)?;
    archive.into_inner()?.finish().map(drop)
}

/// Makes `directory` the root of the backup's configuration, with [`SNAPSHOT`] in it.
pub fn unpack(file: &Path, directory: &Path, passphrase: Option<&str>) -> io::Result<()> {
    let mut beginning = Vec::new();
    File::open(file)?.take(seal::MAGIC.len() as u64).read_to_end(&mut beginning)?;
    let opened = directory.join("opened");
    let plain = match (beginning == seal::MAGIC, passphrase) {
        (true, Some(passphrase)) => {
            let open = |passphrase: &str| seal::open(File::open(file)?, File::create(&opened)?, passphrase);
            // Earlier releases took a byte-order mark in the file for a part of the passphrase.
            open(passphrase).or_else(|error| open(&format!("\u{feff}{passphrase}")).map_err(|_| error))?;
            opened.as_path()
        }
        (true, None) => return Err(io::Error::other("it is encrypted: give --passphrase-file")),
        // Who could replace an encrypted backup by one of their own would otherwise go unnoticed.
        (false, Some(_)) => return Err(io::Error::other("it is not encrypted, though a passphrase is given")),
        (false, None) if beginning.starts_with(&[0x1f, 0x8b]) => file,
        (false, None) => return Err(io::Error::other("it was not made by `keelson backup`")),
    };
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(plain)?));
    // The checksum stands behind the archive's end.
    let unpacked = archive.unpack(directory).and_then(|()| io::copy(&mut archive.into_inner(), &mut io::sink()));
    unpacked.map(drop).map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => error,
        _ => io::Error::other(format!("it is damaged ({error})")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_whose_passphrase_had_a_byte_order_mark_opens() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let file = |name: &str| directory.path().join(name);
        std::fs::write(file("passphrase"), "\u{feff}secret\r\n")?;
        let passphrase = crate::files::text(&file("passphrase")).expect("text");
        for sealed_with in ["\u{feff}secret", "secret"] {
            let plain = tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), Default::default()))
                .into_inner()?
                .finish()?;
            seal::seal(plain.as_slice(), File::create(file("backup"))?, sealed_with, 1)?;
            unpack(&file("backup"), directory.path(), passphrase.lines().next())?;
            assert!(unpack(&file("backup"), directory.path(), Some("other")).is_err());
        }
        Ok(())
    }
}
