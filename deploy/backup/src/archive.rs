//! A backup's form: a gzipped tar, sealed if there is a passphrase.
//!
//! Format 1 has the configuration directory and the store's snapshot. Format 2 adds the [`Index`],
//! the manifests and the files that the configuration names elsewhere. It only adds entries, so a
//! release that knows format 1 restores that part of it. In the same way, a release that does not
//! know the list of [volumes](super::volumes) restores the objects.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use keelson_files::damage::{Failure, examine};
use keelson_machine::files::{retried, seal};
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

use super::passphrase::Passphrases;
use super::workspace::temporary;

pub const SNAPSHOT: &str = "store.db";
/// The directory in which other files lie under their absolute paths.
pub const ELSEWHERE: &str = "files";
pub const FORMAT: u32 = 2;
/// The first entry.
const INDEX: &str = "backup.json";
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const MAX_INDEX_BYTES: u64 = 16 << 20;

/// What a backup says of itself.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Index {
    pub format: u32,
    pub time: Timestamp,
    /// The `--root` of the server.
    pub root: PathBuf,
    /// The ID of the store's cluster, which a restore and a recovery change.
    pub store: u64,
    /// No quorum has confirmed that the snapshot has every acknowledged write.
    pub may_be_stale: bool,
    pub missing: Vec<Missing>,
    /// The encryption keys that it has, and those that its Secrets are under, as stored values
    /// begin.
    pub encryption_keys: BTreeSet<String>,
    /// Changes with the CA and with each step of `keelson keys`.
    pub credentials: String,
    /// Changes with all that it holds, but for heartbeats. Only local backups have one.
    pub fingerprint: String,
}

/// A file that the configuration refers to, and that the backup does not hold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Missing {
    pub path: String,
    pub reason: String,
}

pub struct Entry {
    /// Within the archive.
    pub path: PathBuf,
    pub mode: u32,
    /// None: a directory.
    pub content: Option<Vec<u8>>,
}

pub fn pack(index: &Index, entries: &[Entry], snapshot: &Path, file: &Path) -> io::Result<()> {
    let mut draft = temporary(file)?;
    let mut archive = tar::Builder::new(GzEncoder::new(
        BufWriter::new(&mut draft),
        Compression::fast(),
    ));
    let first = Entry {
        path: INDEX.into(),
        mode: 0o600,
        content: Some(serde_json::to_vec_pretty(index)?),
    };
    for Entry {
        path,
        mode,
        content,
    } in [&first].into_iter().chain(entries)
    {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(if content.is_some() {
            tar::EntryType::Regular
        } else {
            tar::EntryType::Directory
        });
        let content = content.as_deref().unwrap_or_default();
        header.set_size(content.len() as u64);
        header.set_mode(*mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(index.time.as_second().try_into().unwrap_or(0));
        archive.append_data(&mut header, path, content)?;
    }
    archive.append_path_with_name(snapshot, SNAPSHOT)?;
    archive.into_inner()?.finish()?.flush()?;
    draft.commit()
}

/// Returns true if a backup's file can have these first bytes.
pub fn may_begin_with(bytes: &[u8]) -> bool {
    bytes.starts_with(seal::MAGIC) || bytes.starts_with(&GZIP_MAGIC)
}

/// Decrypts `file` into `plain` with the first passphrase that fits.
fn unseal(file: &Path, plain: &Path, passphrases: &Passphrases) -> io::Result<()> {
    let mut outcome = Err(io::Error::other("it is encrypted: give --passphrase-file"));
    // Earlier releases took a byte-order mark in the file for a part of the passphrase.
    for passphrase in passphrases
        .candidates()
        .flat_map(|it| [it.clone(), format!("\u{feff}{it}")])
    {
        outcome = retried(|| {
            let mut draft = temporary(plain)?;
            seal::open(File::open(file)?, &mut draft, &passphrase).and_then(|()| draft.commit())
        });
        // Another passphrase does not help against an error of the disk.
        if outcome
            .as_ref()
            .err()
            .is_none_or(|error| error.raw_os_error().is_some())
        {
            break;
        }
    }
    outcome
}

/// Makes `directory` the root of the backup's configuration, with [`SNAPSHOT`] in it.
pub fn unpack(file: &Path, directory: &Path, passphrases: &Passphrases) -> io::Result<()> {
    let beginning = retried(|| {
        let mut beginning = Vec::new();
        File::open(file)?
            .take(seal::MAGIC.len() as u64)
            .read_to_end(&mut beginning)
            .map(|_| beginning)
    })?;
    let opened = directory.join("opened");
    let plain = if beginning == seal::MAGIC {
        unseal(file, &opened, passphrases)?;
        opened.as_path()
    } else if beginning.is_empty() {
        return Err(io::Error::other("it is damaged (it is empty)"));
    } else if !beginning.starts_with(&GZIP_MAGIC) {
        return Err(io::Error::other("it was not made by `keelson backup`"));
    } else if passphrases.is_demanded {
        // Otherwise an attacker could replace an encrypted backup with a plain one unnoticed.
        return Err(io::Error::other(
            "it is not encrypted, though a passphrase is given",
        ));
    } else {
        file
    };
    let extract = || {
        let mut archive = tar::Archive::new(GzDecoder::new(File::open(plain)?));
        // The checksum stands behind the archive's end.
        archive
            .unpack(directory)
            .and_then(|()| io::copy(&mut archive.into_inner(), &mut io::sink()))
            .map(drop)
    };
    // The errors of `tar` do not tell the archive's faults from those of a disk.
    extract().or_else(|_| match check(plain) {
        Ok(()) => extract(),
        Err(Failure::Damaged(error)) => Err(io::Error::other(format!("it is damaged ({error})"))),
        Err(Failure::Inconclusive(error)) => Err(error),
    })
}

/// Whether a backup without a passphrase is still as it was written.
pub fn check(file: &Path) -> Result<(), Failure<io::Error>> {
    check_stream(|| File::open(file))
}

fn check_stream<R: Read>(
    mut open: impl FnMut() -> io::Result<R>,
) -> Result<(), Failure<io::Error>> {
    examine(
        || match io::copy(&mut GzDecoder::new(open()?), &mut io::sink()) {
            // So the decoder reports wrong bytes.
            Err(error)
                if error.raw_os_error().is_none()
                    && error.kind() == io::ErrorKind::InvalidInput =>
            {
                Err(io::Error::new(io::ErrorKind::InvalidData, error))
            }
            copied => copied.map(drop),
        },
    )
}

impl Index {
    /// Reads the index of a backup without a passphrase, and does not verify the checksum. Returns
    /// `None` if no index can be read just now, which is no proof of damage.
    pub fn peek(file: &Path) -> Option<Index> {
        let mut archive =
            tar::Archive::new(GzDecoder::new(File::open(file).ok()?).take(MAX_INDEX_BYTES));
        let first = archive
            .entries()
            .ok()?
            .next()?
            .ok()
            .filter(|first| *first.path_bytes() == *INDEX.as_bytes())?;
        serde_json::from_reader(io::BufReader::new(first)).ok()
    }

    /// None: format 1.
    pub fn of_unpacked(directory: &Path) -> Result<Option<Index>> {
        let file = directory.join(INDEX);
        if !file.exists() {
            return Ok(None);
        }
        let read = || {
            Ok(serde_json::from_reader(io::BufReader::new(
                File::open(&file)?.take(MAX_INDEX_BYTES),
            ))?)
        };
        let index: Index =
            read().map_err(|error: io::Error| Error::tried("read the backup's index", error))?;
        if index.format > FORMAT {
            return Err(Error::new(format!(
                "a newer keelson has made this backup (format {})",
                index.format
            ))
            .hint("use that version, or a newer one"));
        }
        Ok(Some(index))
    }
}

#[cfg(test)]
mod tests {
    use keelson_machine::files;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_backup_whose_passphrase_had_a_byte_order_mark_opens() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let file = |name: &str| directory.path().join(name);
        std::fs::write(file("passphrase"), "\u{feff}secret\r\n")?;
        let passphrase = files::text(&file("passphrase")).expect("text");
        for sealed_with in ["\u{feff}secret", "secret"] {
            let plain = tar::Builder::new(flate2::write::GzEncoder::new(
                Vec::new(),
                Default::default(),
            ))
            .into_inner()?
            .finish()?;
            seal::seal(
                plain.as_slice(),
                File::create(file("backup"))?,
                sealed_with,
                1,
            )?;
            unpack(
                &file("backup"),
                directory.path(),
                &Passphrases::exactly(passphrase.lines().next()),
            )?;
            assert!(
                unpack(
                    &file("backup"),
                    directory.path(),
                    &Passphrases::exactly(Some("other"))
                )
                .is_err()
            );
        }
        Ok(())
    }

    #[test]
    fn a_failed_read_is_no_damage() -> io::Result<()> {
        struct Failing(Option<i32>);
        impl Read for Failing {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                self.0
                    .map_or(Ok(0), |code| Err(io::Error::from_raw_os_error(code)))
            }
        }
        let whole = GzEncoder::new(Vec::new(), Compression::fast()).finish()?;
        let (start, rest) = whole.split_at(whole.len() / 2);
        let failing_once = |code| {
            let mut code = Some(code);
            check_stream(|| Ok(start.chain(Failing(code.take())).chain(rest)))
        };
        assert!(failing_once(nix::libc::EIO).is_ok());
        assert!(matches!(
            failing_once(nix::libc::ENOMEM),
            Err(Failure::Inconclusive(_))
        ));
        Ok(())
    }

    #[test]
    fn a_damaged_backup_opens_as_it_was_or_not_at_all() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let file = |name: &str| directory.path().join(name);
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let snapshot: Vec<u8> = (0..5000).map(|_| random.random_range(0..16)).collect();
        std::fs::write(file("snapshot"), &snapshot)?;
        pack(
            &Index {
                store: 7,
                ..Index::default()
            },
            &[],
            &file("snapshot"),
            &file("whole"),
        )?;
        assert!(
            check(&file("whole")).is_ok()
                && Index::peek(&file("whole")).is_some_and(|index| index.store == 7)
        );
        let whole = std::fs::read(file("whole"))?;
        for round in 0..300 {
            let (mut damaged, at) = (whole.clone(), random.random_range(0..whole.len()));
            match round % 3 {
                0 => damaged[at] ^= 1 << random.random_range(0..8),
                1 => damaged[at..].fill(0),
                _ => damaged.truncate(at),
            }
            std::fs::write(file("damaged"), damaged)?;
            let unpacked = tempfile::tempdir()?;
            let opens = unpack(&file("damaged"), unpacked.path(), &Passphrases::default()).is_ok();
            assert_eq!(
                matches!(check(&file("damaged")), Err(Failure::Damaged(_))),
                !opens,
                "{round}"
            );
            assert!(
                !opens || std::fs::read(unpacked.path().join(SNAPSHOT))? == snapshot,
                "{round}"
            );
            Index::peek(&file("damaged"));
        }
        Ok(())
    }
}
