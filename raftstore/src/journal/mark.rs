//! How many frames were synced, in a file of its own.
//!
//! Within a segment, a last frame that was damaged after its acknowledgement looks like one that a
//! power cut has torn, and so does a file that has lost its end. The mark tells them apart. It is
//! written after each sync and is never synced itself, so it can be behind the truth but not ahead:
//! after a power cut it is as old as the kernel's last writeback, half a minute by default.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::files::{File, Files};

/// The name of the mark's file in the journal's directory.
pub const NAME: &str = "synced";
/// The size of the mark: a sequence number and its CRC-32.
const BYTES: usize = 12;

/// The file that records how many frames were synced, so that recovery can tell lost frames from a
/// torn write.
pub struct Mark(Arc<dyn File>);

impl Mark {
    /// Returns the sequence number that follows the last synced frame, or 0 if the mark is missing
    /// or damaged.
    pub fn read(files: &dyn Files) -> io::Result<u64> {
        let mut bytes = [0; BYTES];
        match files
            .open(NAME)
            .and_then(|file| file.read_at(&mut bytes, 0))
        {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) =>
            {
                return Ok(0);
            }
            read => read?,
        }
        let sequence = bytes.first_chunk().copied().map_or(0, u64::from_le_bytes);
        Ok(if bytes == encode(sequence) {
            sequence
        } else {
            0
        })
    }

    /// Opens the mark's file, and creates it if it is missing or has the wrong size.
    pub fn open(files: &dyn Files) -> io::Result<Self> {
        match files.open(NAME) {
            Ok(file) if file.length()? == BYTES as u64 => Ok(Self(file)),
            _ => files.create(NAME, BYTES as u64).map(Self),
        }
    }

    /// Records that all frames before `next_sequence` are synced. The mark itself is not synced.
    pub fn set(&self, next_sequence: u64) {
        // A failure is harmless: an outdated mark is still a valid lower bound.
        let _ = self.0.write_at(&encode(next_sequence), 0);
    }
}

fn encode(sequence: u64) -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(&sequence.to_le_bytes());
    let checksum = crc32fast::hash(&bytes[..8]);
    bytes[8..].copy_from_slice(&checksum.to_le_bytes());
    bytes
}
