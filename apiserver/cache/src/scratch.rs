//! An unnamed file that holds the JSON of cached objects for which there is no room in memory.
//!
//! The kernel keeps as much of the file in its page cache as it can spare, and frees the file when
//! the process ends. Nothing is synced, because the store has every object. Each piece is sealed
//! with AES-GCM under a key that exists only in this process, so that no Secret reaches the disk in
//! plain text, and a damaged piece is never served.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::OnceLock;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bytes::Bytes;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};
use nix::sys::statvfs::fstatvfs;
use parking_lot::Mutex;

/// The disk space that is left to others. The store needs some of it to take deletes.
const FREE_BYTES_KEPT: u64 = 256 << 20;
/// A file system gives space back only in whole blocks.
const BLOCK_BYTES: u64 = 4096;
const TAG_BYTES: usize = 16;

pub(super) struct Scratch {
    directory: PathBuf,
    /// The file is created by the first write, so most servers never have one.
    file: OnceLock<File>,
    key: LessSafeKey,
    slots: Mutex<Slots>,
}

/// One piece in the file. Its owner must pass it to [`Scratch::free`] once.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    offset: u64,
    /// The piece's number is its nonce, and is never used again.
    number: u64,
    length: usize,
}

impl Extent {
    /// Slots have powers of two as sizes, so that a freed one fits many later pieces. The file is
    /// sparse, so the rest of a slot is free.
    fn slot_bytes(&self) -> u64 {
        (self.length + TAG_BYTES).next_power_of_two() as u64
    }

    fn size_class(&self) -> usize {
        self.slot_bytes().ilog2() as usize
    }

    fn nonce(&self) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.number.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }
}

#[derive(Default)]
struct Slots {
    /// The offsets of the free slots, by size class.
    free: [Vec<u64>; 32],
    end: u64,
    in_use: usize,
    last_number: u64,
}

impl Slots {
    fn allocate(&mut self, length: usize) -> Extent {
        self.in_use += 1;
        self.last_number += 1;
        let extent = Extent {
            offset: 0,
            number: self.last_number,
            length,
        };
        let offset = self.free[extent.size_class()].pop().unwrap_or_else(|| {
            let offset = self
                .end
                .next_multiple_of(extent.slot_bytes().min(BLOCK_BYTES));
            self.end = offset + extent.slot_bytes();
            offset
        });
        Extent { offset, ..extent }
    }
}

impl Scratch {
    pub fn new(directory: PathBuf) -> Scratch {
        let key = UnboundKey::new(&AES_256_GCM, &rand::random::<[u8; 32]>())
            .expect("the key has 256 bits");
        Scratch {
            directory,
            file: OnceLock::new(),
            key: LessSafeKey::new(key),
            slots: Mutex::default(),
        }
    }

    /// Fails if the file cannot be created or written, or if its disk is nearly full.
    pub fn write(&self, plain: &[u8]) -> io::Result<Extent> {
        self.try_write(plain)
            .map_err(|error| self.in_directory(&error))
    }

    fn try_write(&self, plain: &[u8]) -> io::Result<Extent> {
        let file = self.open()?;
        let disk = fstatvfs(file)?;
        if disk.blocks_available() * disk.fragment_size() < FREE_BYTES_KEPT {
            return Err(io::Error::other(format!(
                "less than {} MiB are free",
                FREE_BYTES_KEPT >> 20
            )));
        }
        let extent = self.slots.lock().allocate(plain.len());
        let mut sealed = Vec::with_capacity(plain.len() + TAG_BYTES);
        sealed.extend_from_slice(plain);
        self.key
            .seal_in_place_append_tag(extent.nonce(), Aad::empty(), &mut sealed)
            .expect("an object is not too long");
        file.write_all_at(&sealed, extent.offset)
            .inspect_err(|_| self.free(extent))?;
        if extent.slot_bytes() > BLOCK_BYTES {
            // On dirty pages this starts the writeback and does not wait for it. The kernel can
            // reclaim only clean pages quickly.
            let advice = PosixFadviseAdvice::POSIX_FADV_DONTNEED;
            let _ = posix_fadvise(file, extent.offset as i64, sealed.len() as i64, advice);
        }
        Ok(extent)
    }

    fn open(&self) -> io::Result<&File> {
        if let Some(file) = self.file.get() {
            return Ok(file);
        }
        let created = tempfile::tempfile_in(&self.directory)?;
        Ok(self.file.get_or_init(|| created))
    }

    /// Fails if the disk does not return what was written.
    pub fn read(&self, extent: Extent) -> io::Result<Bytes> {
        self.try_read(extent)
            .map_err(|error| self.in_directory(&error))
    }

    fn try_read(&self, extent: Extent) -> io::Result<Bytes> {
        let mut piece = vec![0; extent.length + TAG_BYTES];
        self.open()?.read_exact_at(&mut piece, extent.offset)?;
        let opened = self
            .key
            .open_in_place(extent.nonce(), Aad::empty(), &mut piece);
        opened
            .map_err(|_| io::Error::other("the disk has returned other bytes than were written"))?;
        piece.truncate(extent.length);
        Ok(piece.into())
    }

    /// Gives the piece's disk space back. Where the file system cannot do that, the next piece of
    /// the same size takes it.
    pub fn free(&self, extent: Extent) {
        let Some(file) = self.file.get() else { return };
        if extent.slot_bytes() >= BLOCK_BYTES {
            let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
            let _ = fallocate(
                file,
                punch,
                extent.offset as i64,
                extent.slot_bytes() as i64,
            );
        }
        let mut slots = self.slots.lock();
        slots.free[extent.size_class()].push(extent.offset);
        slots.in_use -= 1;
        if slots.in_use == 0 && file.set_len(0).is_ok() {
            *slots = Slots {
                last_number: slots.last_number,
                ..Slots::default()
            };
        }
    }

    fn in_directory(&self, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("the scratch file in {}: {error}", self.directory.display()),
        )
    }

    /// Changes the file's first bytes, as a bad disk would.
    #[cfg(test)]
    pub fn damage(&self) {
        self.open().unwrap().write_all_at(&[0; 32], 0).unwrap();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use proptest::prelude::*;

    use super::*;

    fn scratch() -> Scratch {
        Scratch::new(std::env::temp_dir())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn pieces_come_back_whatever_is_freed_between_them(
            steps in prop::collection::vec((prop_oneof![0..5000_usize, 0..70_000_usize], any::<Option<prop::sample::Index>>()), 1..40),
        ) {
            let (scratch, mut held) = (scratch(), Vec::new());
            for (number, (length, freed)) in steps.into_iter().enumerate() {
                let plain = vec![number as u8; length];
                held.push((scratch.write(&plain)?, plain));
                if let Some(freed) = freed {
                    scratch.free(held.swap_remove(freed.index(held.len())).0);
                }
            }
            for (extent, plain) in held {
                prop_assert!(scratch.read(extent)? == plain);
            }
        }
    }

    #[test]
    fn the_file_has_no_plain_text_and_gives_its_space_back() {
        let (scratch, secret) = (scratch(), b"password".repeat(1 << 17));
        let extents = [0; 8].map(|_| scratch.write(&secret).unwrap());
        let file = scratch.file.get().unwrap();
        let mut stored = vec![0; secret.len()];
        file.read_exact_at(&mut stored, 0).unwrap();
        assert!(memchr::memmem::find(&stored, b"password").is_none());

        extents[1..].iter().for_each(|extent| scratch.free(*extent));
        assert!(file.metadata().unwrap().blocks() * 512 < 3 << 20);
        scratch.free(extents[0]);
        assert_eq!(file.metadata().unwrap().len(), 0);
    }
}
