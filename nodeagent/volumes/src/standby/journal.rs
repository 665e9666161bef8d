//! Applies an update to all copies of a group atomically.
//!
//! Each member's changes are first made durable as the file `journal` beside its image. One empty
//! file, `.commit@INSTANT` beside the members' directories, then commits them all. Locking a copy
//! replays its journal if the commit file exists, and otherwise removes the journal.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use keelson_files::{Durable, Volatile};
use keelson_volumes::copier::frame;
use keelson_volumes::replica::Record;
use xattr::FileExt as _;

use super::protocol::{FRAME_BYTES, Piece};
use super::sums::Sums;
use crate::image_files;
use crate::kernel::drop_cache;
use crate::moves::protocol::Checksummer;
use crate::sized::pool::Pool;
use crate::untrusted::if_found;

/// The attribute of a whole copy that has its [`Record`].
const RECORD: &str = "user.keelson.standby";
const JOURNAL: &str = "journal";
const COMMIT: &str = ".commit@";
const HEADER_BYTES: u64 = 4096;

/// A journal's first frame: the copy's next record, and the key of the checksums. Each further
/// frame has a piece, and the last has `None`.
type Header = (Record, [u8; 16]);

pub fn read_record(image: &File) -> io::Result<Option<Record>> {
    Ok(image
        .get_xattr(RECORD)?
        .and_then(|json| serde_json::from_slice(&json).ok()))
}

pub fn write_record(image: &File, record: Option<&Record>) -> io::Result<()> {
    image.set_xattr(RECORD, &serde_json::to_vec(&record)?)?;
    image_files::sync(image)
}

pub struct Journal {
    file: BufWriter<File>,
    room: u64,
}

impl Journal {
    /// Creates a journal without a name, with room for so many bytes of pieces.
    pub fn new(pool: &Pool, header: &Header, room: u64) -> io::Result<Journal> {
        let mut file = BufWriter::with_capacity(256 << 10, pool.allocate(room + HEADER_BYTES)?);
        frame::write(&mut file, header, &[]).map(|()| Journal { file, room })
    }

    pub fn append(&mut self, piece: &Piece, data: &[u8]) -> io::Result<()> {
        let rest = self.room.checked_sub(data.len() as u64 + FRAME_BYTES);
        self.room =
            rest.ok_or_else(|| io::Error::other("the update is larger than was announced"))?;
        self.file.write_all(&frame::head(piece, data.len())?)?;
        self.file.write_all(data)
    }

    pub fn sync(&self) -> io::Result<()> {
        image_files::sync(self.file.get_ref())
    }

    /// Makes the journal durable in a copy's directory.
    pub fn prepare(mut self, directory: &Path) -> io::Result<()> {
        frame::write(&mut self.file, &None::<Piece>, &[])?;
        image_files::link(self.file.get_ref(), &directory.join(JOURNAL))
    }
}

fn commit_file(directory: &Path, instant: u64) -> PathBuf {
    directory.with_file_name(format!("{COMMIT}{instant}"))
}

/// Commits the prepared journals of an instant, one of which is in this directory. Returns the
/// commit file, which may be removed when all journals are replayed.
pub fn commit(directory: &Path, instant: u64) -> io::Result<PathBuf> {
    let path = commit_file(directory, instant);
    image_files::link(&image_files::draft(directory)?, &path).map(|()| path)
}

/// Replays or removes the journal of a locked copy, if it has one.
pub fn recover(directory: &Path) -> io::Result<()> {
    let path = directory.join(JOURNAL);
    let (Some(journal), Some((image, _))) = (
        if_found(File::open(&path))?,
        image_files::image_in(directory)?,
    ) else {
        return Durable.remove(&path);
    };
    match replay(
        directory,
        BufReader::with_capacity(256 << 10, &journal),
        &image,
    ) {
        // The journal is damaged, and a part of it may be in the copy, which is therefore no longer
        // whole. An error of the kernel may be transient, so it leaves the journal in place.
        Err(error) if error.raw_os_error().is_none() => {
            write_record(&image, None)?;
            Durable.remove(&path).and(Err(error))
        }
        replayed => replayed.and_then(|()| Durable.remove(&path)),
    }
}

fn replay(directory: &Path, mut journal: BufReader<&File>, image: &File) -> io::Result<()> {
    let (record, key) = frame::read::<Header>(&mut journal)?.0;
    let commit = commit_file(directory, record.instant);
    // The receiver may have died before the commit was durable.
    if if_found(keelson_files::sync(&commit))?.is_none() {
        return Ok(());
    }
    let (checksummer, sums) = (Checksummer::new(&key), Sums::find(directory, image)?);
    while let (Some(Piece { offset, checksum }), data) = frame::read(&mut journal)? {
        if checksummer.sum(&data) != checksum {
            return Err(io::Error::other(
                "the disk returns another journal than was written",
            ));
        }
        image.write_all_at(&data, offset)?;
        sums.iter()
            .try_for_each(|sums| sums.record(image, offset, &data))?;
    }
    sums.iter().try_for_each(Sums::sync)?;
    write_record(image, Some(&record))?;
    drop_cache(image)
}

/// Removes the commits that crashes have left among the copies, unless a journal may still need
/// one.
pub fn sweep(copies: &Path) -> io::Result<()> {
    let entries = if_found(std::fs::read_dir(copies))?
        .into_iter()
        .flatten()
        .collect::<io::Result<Vec<_>>>()?;
    for name in image_files::names_in(copies)? {
        if copies.join(name).join(JOURNAL).try_exists()? {
            return Ok(());
        }
    }
    let mut commits = entries
        .iter()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(COMMIT));
    commits.try_for_each(|entry| Volatile.remove(&entry.path()))
}
