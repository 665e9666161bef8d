//! What the store asks of a disk: ordered records, atomic batches, one durability barrier.
//!
//! The replicated state is a database behind this trait. A batch is all there or not at all after a
//! crash; it is on the disk for certain only after [`Storage::sync`] has returned. The engine is
//! sled and stays behind this interface. The log is no database: see [`journal`](crate::journal).

mod buffered;
mod bundles;
mod directory;
pub(crate) mod json_file;
#[cfg(test)]
pub(crate) mod memory;
mod monitored;
mod quiesce;
mod sled_storage;
mod state_files;
mod states;
mod synchronous;

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use keelson_files::damage::{AsEvidence, Evidence};

pub use buffered::Buffered;
pub use bundles::Bundled;
pub use directory::{DataDirectory, Identity};
pub(crate) use monitored::Damage;
pub use sled_storage::SledStorage;
pub use state_files::free_space;
pub use states::StateDirectory;

/// What a disk could not do.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the database in {path} failed: {}", describe_engine(.path, .source))]
    Engine { path: PathBuf, source: sled::Error },
    #[error("cannot {what} {path}: {}", keelson_files::describe(.path, .source))]
    File {
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{path} is in use by another process")]
    InUse { path: PathBuf },
    #[error("{path} holds {found}, which this version cannot read: {advice}")]
    Foreign {
        path: PathBuf,
        found: String,
        advice: &'static str,
    },
    #[error("{path} is damaged: {what}")]
    Damaged { path: PathBuf, what: &'static str },
    #[error("the state cannot be written: {cause}")]
    Buffer { cause: String },
    #[error("a record cannot be decoded: {0}")]
    Record(#[from] prost::DecodeError),
}

fn describe_engine(path: &Path, error: &sled::Error) -> String {
    match error {
        sled::Error::Io(error) => format!("IO error: {}", keelson_files::describe(path, error)),
        other => other.to_string(),
    }
}

impl AsEvidence for Error {
    fn evidence(&self) -> Evidence {
        match self {
            Self::Engine {
                source: sled::Error::Io(source),
                ..
            }
            | Self::File {
                what: "read",
                source,
                ..
            } => source.evidence(),
            Self::Engine { .. } | Self::Damaged { .. } | Self::Record(_) => Evidence::WrongBytes,
            Self::File { .. } | Self::InUse { .. } | Self::Foreign { .. } | Self::Buffer { .. } => {
                Evidence::Nothing
            }
        }
    }
}

impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// Changes that are made together.
#[derive(Default)]
pub struct Batch {
    changes: Vec<(Vec<u8>, Option<Bytes>)>,
    /// The sizes of the values of large records that are removed, with their keys.
    large_removals: Vec<(Vec<u8>, usize)>,
}

/// A removal of a smaller record costs the engine no more than any other change.
const LARGE_RECORD_BYTES: usize = 4 << 10;

impl Batch {
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Bytes>) {
        self.changes.push((key.into(), Some(value.into())));
    }

    pub fn remove(&mut self, key: impl Into<Vec<u8>>) {
        self.changes.push((key.into(), None));
    }

    /// Removes a record whose value is known to have `value_bytes`. The engine needs memory for all
    /// that a batch removes.
    pub fn remove_sized(&mut self, key: Vec<u8>, value_bytes: usize) {
        if value_bytes >= LARGE_RECORD_BYTES {
            self.large_removals.push((key.clone(), value_bytes));
        }
        self.remove(key);
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.changes.extend(other.changes);
        self.large_removals.extend(other.large_removals);
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub fn len(&self) -> usize {
        self.changes.len()
    }
}

/// Writes any number of records into a database that is being filled, in batches of a bounded size.
pub struct Filler<'a> {
    storage: &'a dyn Storage,
    batch: Batch,
    bytes: usize,
}

impl<'a> Filler<'a> {
    const MAX_RECORDS: usize = 256;
    const MAX_BYTES: usize = 1 << 20;

    pub fn new(storage: &'a dyn Storage) -> Self {
        Self {
            storage,
            batch: Batch::default(),
            bytes: 0,
        }
    }

    pub fn put(&mut self, key: Vec<u8>, value: Bytes) -> Result<()> {
        self.bytes += value.len();
        self.batch.put(key, value);
        if self.batch.len() < Self::MAX_RECORDS && self.bytes < Self::MAX_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        self.storage.write(std::mem::take(&mut self.batch))
    }

    /// Writes the last batch, and syncs the database.
    pub fn finish(self) -> Result<()> {
        self.storage.write(self.batch)?;
        self.storage.sync()
    }
}

pub type Records = Box<dyn Iterator<Item = Result<(Bytes, Bytes)>> + Send>;

/// One database. Keys of one kind have one length: no key may be the beginning of another.
pub trait Storage: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;

    /// The records from `start` on and before `end`, in the order of their keys.
    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Records;

    /// Makes the changes visible, all in one; durable with the next [`sync`](Self::sync).
    fn write(&self, batch: Batch) -> Result<()>;

    /// Returns when all that was written before is on the disk.
    fn sync(&self) -> Result<()>;

    /// Blocks while a buffer holds as many large removals as one batch of the engine should have.
    /// [`write`](Self::write) does not wait for that, because clients wait for it. So a compaction
    /// calls this before each step.
    fn wait_for_removals(&self) -> Result<()> {
        Ok(())
    }

    fn size_on_disk(&self) -> Result<u64>;
}

/// The databases of the replicated state: the one in use, and one that may take its place.
pub trait States: Send {
    fn open(&self) -> Result<Arc<dyn Storage>>;

    /// An empty database beside the one in use, to be filled and then adopted. It is nobody else's:
    /// others may be filled at the same time.
    fn begin(&mut self) -> Result<NextState>;

    /// From now on this one is the one in use. It must have been synced.
    fn adopt(&mut self, next: &NextState) -> Result<()>;

    /// From now on this one is left behind when the process ends, however it ends, until it is
    /// adopted or [let go](NextState::let_go), or another one is kept.
    fn keep(&mut self, next: &NextState) -> Result<()>;

    /// The one that an earlier process kept, once: as if it had just been begun. Nobody knows what
    /// is in it.
    fn take_kept(&mut self) -> Result<Option<NextState>>;
}

/// A database that may take the place of the one in use. One that is dropped before it was adopted
/// leaves nothing behind, unless it is [kept](States::keep).
#[derive(Clone)]
pub struct NextState {
    number: u64,
    pub storage: Arc<dyn Storage>,
    leftover: Option<Arc<Leftover>>,
}

/// The directory of a state that nobody has adopted yet.
struct Leftover {
    path: PathBuf,
    is_kept: AtomicBool,
}

impl NextState {
    /// Creates the next state. `path` is its directory, or None if the state is in memory.
    fn new(number: u64, storage: Arc<dyn Storage>, path: Option<PathBuf>) -> Self {
        let leftover = path.map(|path| {
            Arc::new(Leftover {
                path,
                is_kept: AtomicBool::new(false),
            })
        });
        Self {
            number,
            storage,
            leftover,
        }
    }

    fn stay(&self) {
        self.set_kept(true);
    }

    /// It is kept no more.
    pub fn let_go(&self) {
        self.set_kept(false);
    }

    fn set_kept(&self, is_kept: bool) {
        if let Some(leftover) = &self.leftover {
            leftover.is_kept.store(is_kept, Ordering::Release);
        }
    }
}

impl Drop for Leftover {
    fn drop(&mut self) {
        if !*self.is_kept.get_mut() {
            directory::remove_state(&self.path);
        }
    }
}
