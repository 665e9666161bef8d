//! sled behind [`Storage`].
//!
//! [`synchronous`] says why it survives a power cut. sled's `flush` alone is no barrier, so `sync`
//! follows it with `fdatasync`.
//!
//! sled moves a leaf that is larger than a quarter of a segment into a blob file. It never syncs
//! those, and may remove one before its replacement is written (`Segment::remove_blob`). So values
//! are cut into parts of [`PART`] bytes, and a leaf stays inside its segment. Segments are small:
//! sled writes through buffers of their size, and some dozens of them wait to be freed at any time.

use std::fs::File;
use std::hash::{Hash as _, Hasher as _};
use std::ops::Bound;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use keelson_process::liveness::Work;
use parking_lot::RwLock;

use super::bundles::Engine;
use super::quiesce::{WRITE_EACH_ID, quiesce, run_deferred};
use super::{Batch, Error, Records, Result, Storage, synchronous};

const SEGMENT: usize = 256 << 10;
/// A leaf has up to 17 records, and takes in 3 of a neighbour before it is split
/// (`Node::should_split`, `should_merge`). Even with two neighbours at once, these 23 parts and
/// their keys are less than a quarter of a segment. Earlier releases wrote parts of 3,500 bytes.
const PART: usize = 2_700;
/// The first byte of each stored value: all of it, the first part of some (two bytes say how many
/// follow), or another part.
const WHOLE: u8 = 0;
const IS_HEAD: u8 = 1;
const IS_PART: u8 = 255;
/// What the key of a part has beyond the key of its record: [`IS_PART`] and its number.
const PART_KEY: usize = 3;
const MAX_PARTS: usize = u16::MAX as usize;
/// The process that held the database before may still be going.
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

pub struct SledStorage {
    reader: Reader,
    file: File,
    blobs: PathBuf,
    writes: Arc<Work>,
}

/// What iterators need of the database beyond their borrow of it.
#[derive(Clone)]
struct Reader {
    path: PathBuf,
    database: sled::Db,
    visits: Arc<Visits>,
    /// A value of several parts takes several reads of sled, and no batch may come between them.
    batches: Arc<RwLock<()>>,
}

/// sled asserts what it reads from its file, so damage can show as a panic.
fn guarded<T>(path: &Path, call: impl FnOnce() -> sled::Result<T>) -> Result<T> {
    match std::panic::catch_unwind(std::panic::AssertUnwindSafe(call)) {
        Ok(outcome) => outcome.map_err(|source| Error::Engine {
            path: path.to_owned(),
            source,
        }),
        Err(_) => Err(Error::Damaged {
            path: path.to_owned(),
            what: "sled panicked on it",
        }),
    }
}

impl Reader {
    fn get(&self, key: &[u8]) -> Result<Option<sled::IVec>> {
        guarded(&self.path, || self.database.get(key))
    }

    fn part_key(key: &[u8], part: usize) -> Vec<u8> {
        let [high, low] = (part as u16).to_be_bytes();
        let mut part_key = Vec::with_capacity(key.len() + PART_KEY);
        part_key.extend_from_slice(key);
        part_key.extend_from_slice(&[IS_PART, high, low]);
        part_key
    }

    /// How many parts follow this one.
    fn following(&self, head: &[u8]) -> Result<usize> {
        match head {
            [WHOLE, ..] => Ok(0),
            [IS_HEAD, high, low, ..] => Ok(usize::from(u16::from_be_bytes([*high, *low]))),
            _ => Err(self.damaged("a value has an unknown prefix")),
        }
    }

    /// With [`Self::batches`] held.
    fn read(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let head = self.get(key)?;
        head.map(|head| self.assemble(key, head)).transpose()
    }

    /// The whole value that begins with `head`. If parts follow, it must have been read with
    /// [`Self::batches`] held.
    fn assemble(&self, key: &[u8], head: sled::IVec) -> Result<Bytes> {
        self.settle(key, head.len());
        let parts = self.following(&head)?;
        let head = Bytes::from_owner(head);
        if parts == 0 {
            return Ok(head.slice(1..));
        }
        let mut value = BytesMut::with_capacity((parts + 1) * PART);
        value.extend_from_slice(&head[3..]);
        for part in 1..=parts {
            let found = self.get(&Self::part_key(key, part))?;
            let found = found.ok_or_else(|| self.damaged("a value lacks a part"))?;
            value.extend_from_slice(
                found
                    .get(1..)
                    .ok_or_else(|| self.damaged("an empty part"))?,
            );
        }
        Ok(value.freeze())
    }

    /// Lets the cache forget what it need not keep, when a record was read that may have brought a
    /// page with it.
    fn settle(&self, key: &[u8], length: usize) {
        if self.visits.is_settling_due(key, length) {
            for _ in 0..ACCESSES_TO_SETTLE {
                // The record was read a moment ago: its page is there.
                let _ = self.get(key);
            }
        }
    }

    fn damaged(&self, what: &'static str) -> Error {
        Error::Damaged {
            path: self.path.clone(),
            what,
        }
    }

    fn parts_of(&self, key: &[u8]) -> Result<usize> {
        let head = self.get(key)?;
        head.map_or(Ok(0), |head| self.following(&head))
    }
}

/// sled's cache has 256 parts, and looks at the size of one only when 64 accesses to it have come
/// together: up to then 16,384 pages stay that were read once, whatever [`SledStorage::open`] was
/// told. So after some bytes of records that were not read lately, the page of the last one is
/// accessed that often, and its part of the cache comes to its size.
struct Visits {
    /// The hashes of the keys of recently read records.
    lately: [AtomicU64; Self::LATELY],
    /// The bytes of records that were read and were not in `lately`, since the cache was last
    /// settled.
    bytes: AtomicUsize,
}

const ACCESSES_TO_SETTLE: usize = 64;

impl Visits {
    const LATELY: usize = 8_192;
    /// About as much as a page has.
    const SETTLE_BYTES: usize = 32 << 10;

    fn is_settling_due(&self, key: &[u8], length: usize) -> bool {
        let mut hasher = std::hash::DefaultHasher::new();
        key.hash(&mut hasher);
        let hash = hasher.finish();
        let slot = &self.lately[hash as usize % Self::LATELY];
        if slot.swap(hash, Ordering::Relaxed) == hash {
            return false;
        }
        let is_due = self.bytes.fetch_add(length, Ordering::Relaxed) + length >= Self::SETTLE_BYTES;
        if is_due {
            self.bytes.store(0, Ordering::Relaxed);
        }
        is_due
    }
}

impl Default for Visits {
    fn default() -> Self {
        Self {
            lately: [const { AtomicU64::new(0) }; Self::LATELY],
            bytes: AtomicUsize::new(0),
        }
    }
}

impl SledStorage {
    /// Opens or makes the database in `path`; `cache` bounds sled's page cache in bytes.
    pub fn open(path: &Path, cache: u64) -> Result<Self> {
        let config = sled::Config::new()
            .path(path)
            .cache_capacity(cache)
            .segment_size(SEGMENT)
            .flush_every_ms(None);
        let config = config.idgen_persist_interval(WRITE_EACH_ID);
        let file = synchronous::open(path).map_err(|source| Error::File {
            what: "open",
            path: path.to_owned(),
            source,
        })?;
        let started = Instant::now();
        let database = loop {
            match guarded(path, || config.open()) {
                // Worded by sled, as an error of no kind of its own.
                Err(error) if error.to_string().contains("could not acquire lock") => {
                    if started.elapsed() > LOCK_TIMEOUT {
                        return Err(Error::InUse {
                            path: path.to_owned(),
                        });
                    }
                    std::thread::sleep(Duration::from_millis(20));
                }
                opened => break opened?,
            }
        };
        let reader = Reader {
            path: path.to_owned(),
            database,
            visits: Arc::default(),
            batches: Arc::default(),
        };
        let writes = Work::of_disk("a write to the database", file.try_clone().ok());
        let storage = Self {
            reader,
            file,
            blobs: path.join("blobs"),
            writes,
        };
        storage.sync()?;
        // sled syncs neither its settings nor the names of its files, among which is the page table
        // that its recovery has just written.
        for unsynced in [&path.join("conf"), path, path.parent().unwrap_or(path)] {
            keelson_files::sync(unsynced).map_err(|source| Error::File {
                what: "sync",
                path: unsynced.to_owned(),
                source,
            })?;
        }
        Ok(storage)
    }

    fn sync_blobs(&self) -> Result<()> {
        let failed = |source| Error::File {
            what: "sync",
            path: self.blobs.clone(),
            source,
        };
        let mut any = false;
        let Ok(files) = std::fs::read_dir(&self.blobs) else {
            return Ok(());
        };
        for file in files {
            let path = file.map_err(failed)?.path();
            // sled may remove one meanwhile.
            let Ok(file) = File::open(&path) else {
                continue;
            };
            file.sync_all().map_err(failed)?;
            any = true;
        }
        if any {
            keelson_files::sync(&self.blobs).map_err(failed)?;
        }
        Ok(())
    }
}

impl Storage for SledStorage {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let _no_batch = self.reader.batches.read();
        self.reader.read(key)
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Records {
        let reader = self.reader.clone();
        let bounds = (start.map(<[u8]>::to_vec), end.map(<[u8]>::to_vec));
        let (mut range, path) = (
            self.reader.database.range::<Vec<u8>, _>(bounds),
            self.reader.path.clone(),
        );
        let records =
            std::iter::from_fn(move || guarded(&path, || range.next().transpose()).transpose());
        Box::new(records.filter_map(move |record| {
            let (key, head) = match record {
                Ok(record) => record,
                Err(error) => return Some(Err(error)),
            };
            let value = match head.first() {
                Some(&IS_PART) => return None,
                // The iterator shows a page as it was when it came there: the value may have
                // changed or gone since.
                Some(&IS_HEAD) => {
                    let _no_batch = reader.batches.read();
                    reader.read(&key).transpose()?
                }
                _ => reader.assemble(&key, head),
            };
            Some(value.map(|value| (Bytes::from_owner(key), value)))
        }))
    }

    fn write(&self, batch: Batch) -> Result<()> {
        let mut changes = sled::Batch::default();
        for (key, value) in batch.changes {
            let Some(value) = value else {
                for part in 1..=self.reader.parts_of(&key)? {
                    changes.remove(Reader::part_key(&key, part));
                }
                changes.remove(key);
                continue;
            };
            let following = value.len().saturating_sub(1) / PART;
            if following > MAX_PARTS {
                return Err(self
                    .reader
                    .damaged("a value is larger than any request may be"));
            }
            let (first, rest) = value.split_at(value.len().min(PART));
            for (part, bytes) in rest.chunks(PART).enumerate() {
                changes.insert(Reader::part_key(&key, part + 1), marked(&[IS_PART], bytes));
            }
            let [high, low] = (following as u16).to_be_bytes();
            let mark: &[u8] = if following == 0 {
                &[WHOLE]
            } else {
                &[IS_HEAD, high, low]
            };
            changes.insert(key, marked(mark, first));
        }
        let _pending = self.writes.begin();
        guarded(&self.reader.path, || quiesce(&self.reader.database))?;
        let no_reader = self.reader.batches.write();
        guarded(&self.reader.path, || {
            self.reader.database.apply_batch(changes)
        })?;
        drop(no_reader);
        run_deferred();
        Ok(())
    }

    fn sync(&self) -> Result<()> {
        let _pending = self.writes.begin();
        guarded(&self.reader.path, || self.reader.database.flush())?;
        self.sync_blobs()?;
        let path = || self.reader.path.join("db");
        self.file.sync_data().map_err(|source| Error::File {
            what: "sync",
            path: path(),
            source,
        })
    }

    fn size_on_disk(&self) -> Result<u64> {
        if self.file.metadata().is_ok_and(|file| file.nlink() == 0) {
            return Err(self.reader.damaged("its file has been deleted"));
        }
        guarded(&self.reader.path, || self.reader.database.size_on_disk())
    }
}

impl Engine for SledStorage {
    fn floor(&self, key: &[u8]) -> Result<Option<(Bytes, Bytes)>> {
        let _no_batch = self.reader.batches.read();
        let found = guarded(&self.reader.path, || {
            self.reader.database.range(..=key).next_back().transpose()
        })?;
        let Some((found, head)) = found else {
            return Ok(None);
        };
        if head.first() == Some(&IS_PART) {
            // The last part of the record that is looked for.
            let key = found
                .get(..found.len().saturating_sub(PART_KEY))
                .unwrap_or_default();
            return Ok(self
                .reader
                .read(key)?
                .map(|value| (Bytes::copy_from_slice(key), value)));
        }
        let value = self.reader.assemble(&found, head)?;
        Ok(Some((Bytes::from_owner(found), value)))
    }
}

fn marked(mark: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(mark.len() + bytes.len());
    stored.extend_from_slice(mark);
    stored.extend_from_slice(bytes);
    stored
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path) -> SledStorage {
        SledStorage::open(path, 4 << 20).expect("a database")
    }

    #[test]
    fn values_of_every_size_come_back_and_go_away_whole() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = open(directory.path());
        let sizes = [
            0,
            1,
            PART - 1,
            PART,
            PART + 1,
            3 * PART,
            300 * PART,
            1_500_000,
        ];
        let value = |size: usize| Bytes::from((0..size).map(|at| at as u8).collect::<Vec<_>>());
        let mut batch = Batch::default();
        for (number, size) in sizes.into_iter().enumerate() {
            batch.put(vec![b'k', number as u8], value(size));
        }
        storage.write(batch).expect("written");
        storage.sync().expect("synced");
        drop(storage);

        let storage = open(directory.path());
        let found: Vec<_> = storage
            .scan(Bound::Unbounded, Bound::Unbounded)
            .collect::<Result<_>>()
            .expect("all readable");
        assert_eq!(found.len(), sizes.len());
        for (number, size) in sizes.into_iter().enumerate() {
            assert_eq!(found[number].1, value(size), "size {size}");
        }
        let mut batch = Batch::default();
        for number in 0..sizes.len() {
            batch.remove(vec![b'k', number as u8]);
        }
        storage.write(batch).expect("removed");
        assert_eq!(storage.reader.database.len(), 0, "no part is left behind");
    }

    #[test]
    fn a_scan_meets_no_half_of_a_value_that_changes_meanwhile() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = open(directory.path());
        let mut batch = Batch::default();
        for key in [b"a", b"b", b"c"] {
            batch.put(*key, vec![1; PART + 1]);
        }
        storage.write(batch).expect("written");
        let mut scan = storage.scan(Bound::Unbounded, Bound::Unbounded);
        scan.next().expect("a").expect("readable");
        let mut batch = Batch::default();
        batch.remove(*b"b");
        batch.put(*b"c", vec![2; PART + 1]);
        storage.write(batch).expect("written");
        let rest: Vec<_> = scan.collect::<Result<_>>().expect("no value lacks a part");
        assert!(rest == [(Bytes::from("c"), Bytes::from(vec![2; PART + 1]))]);
    }

    #[test]
    fn no_item_becomes_a_blob_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let storage = open(directory.path());
        for number in 0..40_u32 {
            let mut batch = Batch::default();
            batch.put(number.to_be_bytes(), vec![number as u8; 1_500_000]);
            storage.write(batch).expect("written");
        }
        storage.sync().expect("synced");
        let blobs = std::fs::read_dir(directory.path().join("blobs"))
            .expect("listed")
            .count();
        assert_eq!(blobs, 0);
    }

    #[test]
    fn no_leaf_becomes_a_blob_file_when_it_takes_in_its_neighbour() {
        use rand::{RngExt as _, SeedableRng as _};
        let directory = tempfile::tempdir().expect("a directory");
        let storage = open(directory.path());
        let changed = || {
            directory
                .path()
                .join("blobs")
                .metadata()
                .and_then(|blobs| blobs.modified())
                .expect("a time")
        };
        let (before, mut random) = (changed(), rand::rngs::StdRng::seed_from_u64(1));
        for _ in 0..60 {
            let mut batch = Batch::default();
            for _ in 0..200 {
                batch.put(
                    random.random_range(0..2_000_u32).to_be_bytes(),
                    vec![0; PART],
                );
            }
            storage.write(std::mem::take(&mut batch)).expect("written");
            for first in (0..10).map(|_| random.random_range(0..2_000_u32)) {
                (first..first + 30).for_each(|key| batch.remove(key.to_be_bytes()));
            }
            storage.write(batch).expect("removed");
        }
        assert_eq!(changed(), before, "a blob file came and perhaps went");
    }
}
