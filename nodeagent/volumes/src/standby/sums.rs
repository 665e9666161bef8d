//! The checksums of what a standby was sent: eight bytes for each block of its copy, in the file
//! `.sums/VOLUME` of the pool.
//!
//! They tell which of two copies that differ is damaged, and whether a copy is fit for a failover.
//! A whole copy gets its data and their checksums from one journal, so a crash leaves none of those
//! outdated.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use jiff::Timestamp;
use keelson_files::Durable;
use keelson_volumes::standby::Checks;
use serde::{Deserialize, Serialize};
use xattr::FileExt as _;

use super::baseline::{Identity, identity};
use super::protocol::{COMPARED_BYTES, Content, Damaged, PIECE_BYTES, read_pieces};
use crate::moves::protocol::Checksummer;
use crate::sized::Pool;
use crate::untrusted::if_found;
use crate::{extents, image_files};

const DIRECTORY: &str = ".sums";
/// The attribute of the file that has its [`State`].
const STATE: &str = "user.keelson.sums";
const BLOCK_BYTES: usize = 4096;
const SUM_BYTES: usize = 8;

#[derive(Serialize, Deserialize)]
pub struct State {
    /// The image to which the checksums belong.
    image: Identity,
    /// False while blocks may have data without a checksum, as those of a former primary do.
    pub knows_all: bool,
    /// The offset up to which the present check has come.
    pub next: u64,
    pub checks: Checks,
}

pub struct Sums {
    file: File,
    pub state: State,
    checksummer: Checksummer,
    /// The checksum of a block of zeros, which is stored as zero.
    of_zeros: u128,
}

/// Returns the path of the checksums for a copy's directory, which lies two levels below the pool's
/// root.
fn path_of(directory: &Path) -> PathBuf {
    let copies = directory.parent().unwrap_or(directory);
    copies
        .with_file_name(DIRECTORY)
        .join(directory.file_name().unwrap_or_default())
}

fn position(offset: u64) -> u64 {
    offset / BLOCK_BYTES as u64 * SUM_BYTES as u64
}

impl Sums {
    fn new(file: File, state: State) -> Sums {
        // The key is fixed, since a disk does not choose its damage.
        let checksummer = Checksummer::new(&[0; 16]);
        Sums {
            file,
            state,
            of_zeros: checksummer.sum(&[0; BLOCK_BYTES]),
            checksummer,
        }
    }

    /// Opens the checksums of the copy in a directory, if it has any.
    pub fn find(directory: &Path, image: &File) -> io::Result<Option<Sums>> {
        let Some(file) = if_found(image_files::open(&path_of(directory)))? else {
            return Ok(None);
        };
        let state = file
            .get_xattr(STATE)?
            .and_then(|json| serde_json::from_slice::<State>(&json).ok());
        let image = identity(image)?;
        Ok(state
            .filter(|state| state.image == image)
            .map(|state| Sums::new(file, state)))
    }

    /// Opens or creates the checksums of a locked copy, with room for all of it. `is_empty` says
    /// that it has never been written to.
    pub fn open(pool: &Pool, directory: &Path, image: &File, is_empty: bool) -> io::Result<Sums> {
        let length = position(image.metadata()?.len()).next_multiple_of(BLOCK_BYTES as u64);
        if let Some(sums) = Sums::find(directory, image)? {
            let _room = pool.make_room(length.saturating_sub(sums.file.metadata()?.len()))?;
            return extents::fill(&sums.file, length).map(|()| sums);
        }
        let state = State {
            image: identity(image)?,
            knows_all: is_empty,
            next: 0,
            checks: Checks::default(),
        };
        let (sums, path) = (Sums::new(pool.allocate(length)?, state), path_of(directory));
        sums.store_state()?;
        Durable.create_directory(path.parent().unwrap_or(&path), 0o700)?;
        Sums::forget(directory)?;
        image_files::link(&sums.file, &path).map(|()| sums)
    }

    pub fn forget(directory: &Path) -> io::Result<()> {
        Durable.remove(&path_of(directory))
    }

    /// Stores [`Sums::state`]. It is not synced, since a check that has forgotten its progress only
    /// repeats some of its work.
    pub fn store_state(&self) -> io::Result<()> {
        self.file
            .set_xattr(STATE, &serde_json::to_vec(&self.state)?)
    }

    pub fn sync(&self) -> io::Result<()> {
        image_files::sync(&self.file)
    }

    fn compute(&self, data: &[u8]) -> Vec<u8> {
        let sum = |block| ((self.checksummer.sum(block) ^ self.of_zeros) as u64).to_le_bytes();
        data.as_chunks::<BLOCK_BYTES>()
            .0
            .iter()
            .flat_map(|block| sum(block.as_slice()))
            .collect()
    }

    fn stored(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut stored = vec![0; bytes];
        self.file
            .read_exact_at(&mut stored, position(offset))
            .map(|()| stored)
    }

    /// Notes the checksums of data that has been written to the image at this offset.
    pub fn record(&self, image: &File, offset: u64, data: &[u8]) -> io::Result<()> {
        let (start, end) = (
            offset - offset % BLOCK_BYTES as u64,
            offset + data.len() as u64,
        );
        if start == offset && data.len().is_multiple_of(BLOCK_BYTES) {
            return self
                .file
                .write_all_at(&self.compute(data), position(offset));
        }
        // A primary whose disk has smaller blocks sends parts of these.
        let end = end
            .next_multiple_of(BLOCK_BYTES as u64)
            .min(image.metadata()?.len());
        let mut blocks = vec![0; (end - start) as usize];
        image.read_exact_at(&mut blocks, start)?;
        self.file
            .write_all_at(&self.compute(&blocks), position(start))
    }

    /// Takes data for right that both copies have. It writes only checksums that are missing or
    /// outdated.
    pub fn adopt(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let computed = self.compute(data);
        if self.stored(offset, computed.len())? == computed {
            return Ok(());
        }
        self.file.write_all_at(&computed, position(offset))
    }

    /// Returns which copy is damaged, given that the primary has other data at this offset than the
    /// standby's `data`.
    pub fn blame(&self, offset: u64, data: &[u8]) -> io::Result<Damaged> {
        let computed = self.compute(data);
        let stored = self.stored(offset, computed.len())?;
        let mut blamed = Damaged::Primary;
        for (stored, computed) in stored.chunks(SUM_BYTES).zip(computed.chunks(SUM_BYTES)) {
            if !self.state.knows_all && stored == [0; SUM_BYTES] {
                blamed = Damaged::Either;
            } else if stored != computed {
                return Ok(Damaged::Standby);
            }
        }
        Ok(blamed)
    }

    /// Reads the image until the deadline, beginning with what has gone unchecked the longest, and
    /// returns true if it is damaged. A whole check is then due, which repairs the copy when its
    /// primary returns.
    pub fn find_damage(&mut self, image: &File, deadline: Instant) -> io::Result<bool> {
        // The checksums give the length, because the image may have been cut short.
        let length = self.file.metadata()?.len() / SUM_BYTES as u64 * BLOCK_BYTES as u64;
        let next = self.state.next.min(length) / PIECE_BYTES * PIECE_BYTES;
        for range in [next..length, 0..next]
            .into_iter()
            .flat_map(|part| extents::split(part, COMPARED_BYTES))
        {
            if self.is_damaged(image, range)? {
                let damaged_at = Some(Timestamp::now().as_second());
                (self.state.next, self.state.checks) = (
                    0,
                    Checks {
                        checked_at: None,
                        damaged_at,
                    },
                );
                return self.store_state().map(|()| true);
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(false)
    }

    fn is_damaged(&self, image: &File, range: Range<u64>) -> io::Result<bool> {
        let stored = self.stored(range.start, position(range.end - range.start) as usize)?;
        let (mut of_pieces, mut is_damaged) =
            (stored.chunks(position(PIECE_BYTES) as usize), false);
        let read = read_pieces(image, range, |offset, content| {
            let was_sent_data = of_pieces
                .next()
                .is_some_and(|sums| sums.iter().any(|byte| *byte != 0));
            is_damaged |= match content {
                Content::Unwritten => was_sent_data,
                Content::Data(data) => self.blame(offset, data)? == Damaged::Standby,
                Content::Unreadable => true,
            };
            Ok(())
        });
        match read {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(true),
            read => read.map(|()| is_damaged),
        }
    }
}
