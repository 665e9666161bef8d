//! The Raft log's files: written in sequence, one write and one barrier for all that waits
//! together.
//!
//! - A **frame** is one write: entries, the vote, a truncation, what is committed and purged. It is
//!   synced before the next one is written, so a power cut can tear only the last frame, and that
//!   one nobody was told of.
//! - **Segments** are files of reserved space, named by the sequence number of their first frame,
//!   which repeats the vote and the positions: so the oldest segments can go without a rewrite, one
//!   with each frame and more when no write waits. One that has gone is kept to be used again.
//! - **Recovery** takes up every frame in sequence. Where they end nothing may follow: a whole
//!   frame behind a broken one shows that acknowledged data is damaged. So do fewer frames than the
//!   [`mark`] has counted.
//!
//! Why not sled, which holds the replicated state: its `flush` wakes a pool of threads for every
//! batch and writes what it holds as pages, which cost a lone write of 250 bytes three times what
//! its `fdatasync` costs.
//!
//! The log is not in sled, which could not give that one write and one sync.

mod files;
mod frame;
mod index;
mod mark;
#[cfg(test)]
pub(crate) mod power;
mod recovery;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use files::{Directory, File, Files};
use frame::{FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES, SegmentHeader};
use index::{Index, Segment};
use keelson_grpc::raft as wire;
use keelson_grpc::raft::JournalFrame;
use mark::Mark;
use parking_lot::RwLock;
use prost::Message as _;

use crate::disk::{Error, Result};
use crate::failpoints::{Point, reached};

/// The preallocated size of a segment. A frame that is larger gets a larger segment.
const SEGMENT_BYTES: u64 = 8 << 20;
/// The file name of a purged segment that is kept for reuse.
const SPARE: &str = "spare";
/// The file name suffix of a segment.
const SUFFIX: &str = ".journal";
/// The write buffer is reused up to this capacity. A larger one is freed after the write.
const MAX_KEPT_BUFFER_BYTES: usize = 1 << 20;

/// The log's metadata: the vote, and the committed and purged positions.
#[derive(Clone, Default, Debug, PartialEq)]
pub struct Head {
    pub vote: Option<wire::Vote>,
    pub committed: Option<wire::LogId>,
    pub purged: Option<wire::LogId>,
}

impl Head {
    /// Updates the fields that the frame sets, and keeps the others.
    fn apply(&mut self, frame: &JournalFrame) {
        self.vote = frame.vote.or(self.vote);
        self.committed = frame.committed.or(self.committed);
        self.purged = frame.purged.or(self.purged);
    }
}

/// Appends frames to the Raft log's segment files. There is one writer, and any number of
/// [`Reader`]s.
pub struct Journal {
    path: PathBuf,
    files: Box<dyn Files>,
    segment_bytes: u64,
    index: Arc<RwLock<Index>>,
    head: Head,
    /// The newest segment, and where its next frame goes.
    active: Option<(Arc<Segment>, u64)>,
    next_sequence: u64,
    mark: Mark,
    has_spare: bool,
    /// How many of the oldest segments predate [`Journal::start_new_file`]. They are deleted
    /// instead of reused.
    old_files: usize,
    buffer: Vec<u8>,
}

/// Reads entries while the writer goes on. Cheap to clone.
#[derive(Clone)]
pub struct Reader {
    path: PathBuf,
    index: Arc<RwLock<Index>>,
}

impl Journal {
    /// Opens and recovers the journal in the directory `path`, which is created if needed.
    pub fn open(path: &Path) -> Result<Self> {
        let directory = Directory::open(path).map_err(|source| Error::File {
            what: "open",
            path: path.to_owned(),
            source,
        })?;
        Self::recover(path, Box::new(directory), SEGMENT_BYTES)
    }

    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Whether nothing was ever written.
    pub fn is_empty(&self) -> bool {
        self.next_sequence == 0
    }

    /// Returns true if a member has run on this journal. A restore or a recovery alone writes just
    /// one frame.
    pub fn has_been_used(&self) -> bool {
        self.next_sequence > 1
    }

    pub fn reader(&self) -> Reader {
        Reader {
            path: self.path.clone(),
            index: self.index.clone(),
        }
    }

    /// Returns a function that wraps an I/O error with the operation `what` and the journal's path.
    fn file_error(&self, what: &'static str) -> impl FnOnce(std::io::Error) -> Error + use<> {
        let path = self.path.clone();
        move |source| Error::File { what, path, source }
    }

    /// Writes and syncs a frame, in a new segment if it does not fit. After an error, the disk's
    /// content is unknown.
    pub fn write(&mut self, mut frame: JournalFrame) -> Result<()> {
        self.head.apply(&frame);
        let payload = frame.encoded_len();
        if payload > frame::MAX_PAYLOAD_BYTES {
            return Err(self.file_error("write")(std::io::Error::other(
                "a frame that is too large",
            )));
        }
        let size = frame::frame_size(payload) as u64;
        let fits = self
            .active
            .as_ref()
            .is_some_and(|(segment, offset)| offset + size <= segment.size);
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        let (segment, offset) = match (self.active.take(), fits) {
            (Some(active), true) => active,
            (last, _) => {
                let Head {
                    vote,
                    committed,
                    purged,
                } = self.head.clone();
                frame = JournalFrame {
                    vote,
                    committed,
                    purged,
                    ..frame
                };
                let size = SEGMENT_HEADER_BYTES + frame::frame_size(frame.encoded_len());
                drop(last);
                let segment = self.begin_segment(size as u64)?;
                let header = SegmentHeader {
                    salt: segment.salt,
                    first_sequence: self.next_sequence,
                };
                buffer.extend_from_slice(&header.encode());
                (segment, 0)
            }
        };
        let start = buffer.len();
        buffer.resize(start + FRAME_HEADER_BYTES, 0);
        frame
            .encode(&mut buffer)
            .map_err(|error| self.file_error("write")(std::io::Error::other(error)))?;
        frame::close(&mut buffer, start, segment.salt, self.next_sequence);
        segment
            .file
            .write_at(&buffer, offset)
            .map_err(self.file_error("write"))?;
        reached(Point::BeforeSync);
        segment.file.sync().map_err(self.file_error("sync"))?;
        reached(Point::AfterSync);
        self.index.write().apply(
            &frame,
            &segment,
            offset + start as u64,
            buffer.len() - start,
        );
        self.active = Some((segment, offset + buffer.len() as u64));
        self.next_sequence += 1;
        self.mark.set(self.next_sequence);
        if buffer.capacity() <= MAX_KEPT_BUFFER_BYTES {
            self.buffer = buffer;
        }
        // Reclaiming one file with each write keeps up with the rate at which files are created.
        self.reclaim_step().map(drop)
    }

    /// Makes the next frame begin a newly created file. All earlier files are deleted, not reused,
    /// once they are purged.
    pub fn start_new_file(&mut self) -> Result<()> {
        if self.has_spare {
            self.files
                .remove(SPARE)
                .map_err(self.file_error("remove the spare file of"))?;
            self.has_spare = false;
        }
        self.active = None;
        self.old_files = self.index.read().segments.len();
        Ok(())
    }

    /// How many files from before [`start_new_file`](Self::start_new_file) are left.
    pub fn old_files(&self) -> usize {
        self.old_files
    }

    /// Starts a segment of at least `needed` bytes, named after the next frame. It reuses the spare
    /// file if it can.
    fn begin_segment(&mut self, needed: u64) -> Result<Arc<Segment>> {
        let name = segment_name(self.next_sequence);
        let size = needed.max(self.segment_bytes);
        let file = if self.has_spare && size == self.segment_bytes {
            self.files
                .rename(SPARE, &name)
                .map_err(self.file_error("rename the spare file of"))?;
            self.has_spare = false;
            self.files
                .open(&name)
                .map_err(self.file_error("open the spare file of"))?
        } else {
            self.files
                .create(&name, size)
                .map_err(self.file_error("make a file in"))?
        };
        // Sync the name first: frames written into a reused file must not appear under the file's
        // old name after a crash.
        self.files
            .sync_directory()
            .map_err(self.file_error("sync"))?;
        let size = file.length().map_err(self.file_error("read"))?;
        let segment = Arc::new(Segment {
            name,
            file,
            salt: self.files.salt(),
            size,
        });
        self.index.write().segments.push_back(segment.clone());
        Ok(segment)
    }

    /// Deletes one segment that the log no longer needs, or keeps it as the spare. Returns false if
    /// there is none.
    ///
    /// A removal costs as much as a write and a purge may leave hundreds of files, so a write
    /// should wait for at most one.
    pub fn reclaim_step(&mut self) -> Result<bool> {
        let Some(segment) = self.index.write().take_unused() else {
            return Ok(false);
        };
        // A segment that a reader still holds must not be overwritten.
        let is_spare = !self.has_spare
            && segment.size == self.segment_bytes
            && Arc::strong_count(&segment) == 1;
        if self.old_files > 0 {
            self.files
                .remove(&segment.name)
                .map_err(self.file_error("remove a file of"))?;
            self.files
                .sync_directory()
                .map_err(self.file_error("sync"))?;
            self.old_files -= 1;
        } else if is_spare {
            self.files
                .rename(&segment.name, SPARE)
                .map_err(self.file_error("rename a file of"))?;
            self.has_spare = true;
        } else {
            self.files
                .remove(&segment.name)
                .map_err(self.file_error("remove a file of"))?;
        }
        Ok(true)
    }
}

fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}{SUFFIX}")
}

impl Reader {
    /// Reads the entries in `start..end`. Stops at the first gap, or after about `limit` bytes.
    pub fn read(&self, start: u64, end: u64, limit: usize) -> Result<Vec<wire::Entry>> {
        let mut found = Vec::new();
        let (mut next, mut bytes) = (start, 0);
        while next < end && bytes < limit {
            let Some((first, location)) = self.index.read().at(next) else {
                break;
            };
            if first > next {
                break;
            }
            let last = first + location.count;
            let run = self.read_run(first, &location)?;
            for (index, entry) in (first..last).zip(run).skip((next - first) as usize) {
                if index >= end || bytes >= limit {
                    break;
                }
                bytes += entry.encoded_len();
                found.push(entry);
            }
            next = start + found.len() as u64;
            if next < last {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the index up to which entries must be purged for the files to shrink to about
    /// `bytes`, if they are larger.
    pub fn last_beyond(&self, bytes: u64) -> Option<u64> {
        self.index.read().last_beyond(bytes)
    }

    /// The log's last entry.
    pub fn last(&self) -> Result<Option<wire::Entry>> {
        let Some((index, first, location)) = self.index.read().last() else {
            return Ok(None);
        };
        let run = self.read_run(first, &location)?;
        let entry = run.into_iter().nth((index - first) as usize);
        entry
            .map(Some)
            .ok_or(self.damaged("a run of entries is shorter than it says"))
    }

    /// Reads and verifies the frame at `location`, and decodes its run of entries that starts at
    /// index `first`.
    fn read_run(&self, first: u64, location: &index::Location) -> Result<Vec<wire::Entry>> {
        let mut bytes = vec![0; location.size];
        let read = location.segment.file.read_at(&mut bytes, location.offset);
        read.map_err(|source| Error::File {
            what: "read",
            path: self.path.clone(),
            source,
        })?;
        let broken = || Error::Damaged {
            path: self.path.join(&location.segment.name),
            what: "a frame fails its checksum",
        };
        let found = frame::parse(&bytes, location.segment.salt).ok_or_else(broken)?;
        let payload =
            bytes::Bytes::from(bytes).slice(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + found.length);
        let frame = JournalFrame::decode(payload)?;
        let run = frame.runs.into_iter().find(|run| run.first == first);
        let mut encoded = run
            .ok_or(self.damaged("a frame lacks its entries"))?
            .entries;
        // The entries are slices of this buffer, and must not keep a much larger frame in memory.
        if encoded.len() < location.size / 2 {
            encoded = bytes::Bytes::copy_from_slice(&encoded);
        }
        let mut entries = Vec::new();
        while !encoded.is_empty() {
            entries.push(wire::Entry::decode_length_delimited(&mut encoded)?);
        }
        Ok(entries)
    }

    fn damaged(&self, what: &'static str) -> Error {
        Error::Damaged {
            path: self.path.clone(),
            what,
        }
    }
}
