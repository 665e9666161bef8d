//! The directory of segments, the block that is being filled, and the bounds on both.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::block::{Draft, Head, Record};
use super::segment::{Block, Body, EXTENSION, NewSegment, Segment, Start, UNFINISHED};
use super::shares::{self, Namespaces};
use super::timeline::Summary;
use super::{Keys, View, key_files, paths, with_extension};

/// Each is an open file.
const MAX_SEGMENTS: usize = 256;
/// A query holds the records of one segment in memory.
const SEGMENT_RECORDS: u64 = 200_000;

#[derive(Clone, Copy)]
pub struct Bounds {
    pub age: i64,
    pub bytes: u64,
}

/// How far the history is complete.
#[derive(Clone, Copy)]
pub struct Position {
    pub store: u64,
    pub through: i64,
    pub until: i64,
}

/// The history's files. Any thread may read, but only one at a time may call the methods that
/// change files.
pub struct Archive {
    pub directory: PathBuf,
    pub bounds: Bounds,
    pub namespaces: Arc<dyn Namespaces>,
    /// The open directory, whose lock keeps other processes out.
    lock: Mutex<Option<File>>,
    /// Never held across I/O.
    state: Mutex<State>,
    /// Every file has been read whole, and no damage was met since.
    is_checked: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The segments, sorted by start time. Changes are appended to the last.
    segments: Vec<Arc<Segment>>,
    draft: Draft,
    keys: Arc<Keys>,
}

impl Archive {
    pub fn new(directory: PathBuf, bounds: Bounds, namespaces: Arc<dyn Namespaces>) -> Archive {
        Archive {
            directory,
            bounds,
            namespaces,
            lock: Mutex::default(),
            state: Mutex::default(),
            is_checked: AtomicBool::new(false),
        }
    }

    /// The next [`open`](Self::open) reads every file whole again.
    pub fn suspect_damage(&self) {
        self.is_checked.store(false, Ordering::Relaxed);
    }

    /// Forgets what was not written, and reads what is on disk. A segment ends before its first
    /// damaged block, which leaves a gap.
    pub fn open(&self) -> io::Result<()> {
        *self.lock.lock() = None;
        keelson_files::Durable.create_directory(&self.directory, 0o700)?;
        let directory = File::open(&self.directory)?;
        directory
            .try_lock()
            .map_err(|_| io::Error::other("another API server uses the directory"))?;
        *self.lock.lock() = Some(directory);
        drafts(&self.directory)?
            .iter()
            .try_for_each(std::fs::remove_file)?;
        let (mut segments, is_thorough) = (Vec::new(), !self.is_checked.load(Ordering::Relaxed));
        for path in with_extension(&self.directory, EXTENSION)? {
            match Segment::open(&path, is_thorough) {
                Ok(Some(segment)) => segments.push(Arc::new(segment)),
                Ok(None) => {
                    tracing::warn!(path = %path.display(), "removing a damaged file of the history");
                    std::fs::remove_file(&path)?;
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    tracing::warn!(path = %path.display(), "a later release wrote this file of the history; it is left alone");
                }
                Err(error) => return Err(error),
            }
        }
        segments.sort_by_key(|segment| segment.start.time);
        if let Some(last) = segments.last_mut().filter(|_| !is_thorough) {
            self.suspect_damage();
            *last = Arc::new(Segment::open(&last.path, true)?.ok_or(io::ErrorKind::InvalidData)?);
        }
        for segment in &segments {
            let lost_bytes = segment.file.metadata()?.len().saturating_sub(segment.bytes);
            if lost_bytes > 0 {
                let path = segment.path.display();
                tracing::warn!(%path, lost_bytes, "skipping the torn or damaged end of a file of the history");
                segment.file.set_len(segment.bytes)?;
            }
        }
        self.is_checked.store(true, Ordering::Relaxed);
        let mut state = self.state.lock();
        state.draft = segments
            .last()
            .map_or_else(Draft::default, |last| following(last.end()));
        state.segments = segments;
        Ok(())
    }

    /// Writes what there is, and gives up the directory.
    pub fn close(&self) -> io::Result<()> {
        let Some(_directory) = self.lock.lock().take() else {
            return Ok(());
        };
        self.flush().and_then(|()| self.sync())
    }

    pub fn keys(&self) -> Arc<Keys> {
        self.state.lock().keys.clone()
    }

    pub fn set_keys(&self, keys: Keys) {
        self.state.lock().keys = Arc::new(keys);
    }

    /// None: there is no segment yet.
    pub fn position(&self) -> Option<Position> {
        let state = self.state.lock();
        let Head { through, until, .. } = state.draft.head;
        state.segments.last().map(|last| Position {
            store: last.start.store,
            through,
            until,
        })
    }

    /// What the files cover, without what is not written yet.
    pub fn summaries(&self) -> Vec<Summary> {
        self.state
            .lock()
            .segments
            .iter()
            .map(|segment| segment.summary())
            .collect()
    }

    /// Adds the records of the revisions up to `through`. Returns whether it is time to
    /// [`flush`](Self::flush).
    pub fn append<'a>(
        &self,
        records: impl IntoIterator<Item = (Record, &'a [u8])>,
        through: i64,
        until: i64,
    ) -> bool {
        let State {
            segments, draft, ..
        } = &mut *self.state.lock();
        let left_out = segments
            .last()
            .map(|last| &last.left_out)
            .filter(|left_out| !left_out.is_empty());
        let is_kept = |record: &Record| {
            left_out.is_none_or(|it| !it.contains(self.namespaces.of_key(&record.key)))
        };
        records
            .into_iter()
            .filter(|(record, _)| is_kept(record))
            .for_each(|(record, value)| draft.push(record, value));
        (draft.head.through, draft.head.until) = (through, until.max(draft.head.until));
        draft.is_full()
    }

    pub fn has_unwritten(&self) -> bool {
        self.state.lock().draft.head.records > 0
    }

    /// Writes the draft as a block. After an error, nothing is written until the archive is opened
    /// again.
    pub fn flush(&self) -> io::Result<()> {
        let (draft, keys, file, offset) = {
            let State {
                segments,
                draft,
                keys,
            } = &mut *self.state.lock();
            let Some(last) = segments.last_mut() else {
                return Ok(());
            };
            if last
                .blocks
                .last()
                .is_some_and(|block| matches!(block.body, Body::Unwritten(_)))
            {
                return Err(io::Error::other("an earlier block could not be written"));
            }
            if (draft.head.through, draft.head.until) == (last.end().through, last.end().until) {
                return Ok(());
            }
            let draft = Arc::new(std::mem::replace(draft, following(&draft.head)));
            Arc::make_mut(last).blocks.push(Block {
                head: draft.head,
                body: Body::Unwritten(draft.clone()),
            });
            (draft, keys.clone(), last.file.clone(), last.bytes)
        };
        let (head, bytes) = draft.encode(&keys)?;
        file.write_all_at(&bytes, offset)?;
        let mut state = self.state.lock();
        let last = Arc::make_mut(
            state
                .segments
                .last_mut()
                .expect("only the writer changes segments"),
        );
        last.bytes += bytes.len() as u64;
        last.blocks.pop();
        last.blocks.push(Block {
            head,
            body: Body::Stored(last.bytes - head.body_bytes()),
        });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let last = self.state.lock().segments.last().cloned();
        last.map_or(Ok(()), |last| last.file.sync_data())
    }

    /// Changes go into this segment from now on.
    pub fn begin(&self, segment: NewSegment) -> io::Result<()> {
        self.flush().and_then(|()| self.sync())?;
        let segment = segment.finish()?;
        let mut state = self.state.lock();
        state.draft = following(segment.end());
        state.segments.push(Arc::new(segment));
        Ok(())
    }

    /// Adds a copy of another server's segment, which must begin before the newest one.
    pub fn adopt(&self, copy: NewSegment) -> io::Result<()> {
        let segment = Arc::new(copy.finish()?);
        let segments = &mut self.state.lock().segments;
        segments.retain(|known| known.path != segment.path);
        segments.insert(
            segments.partition_point(|known| known.start.time <= segment.start.time),
            segment,
        );
        Ok(())
    }

    /// The written part of the segment that starts at this time, for another server.
    pub fn file(&self, start_time: i64) -> Option<(Arc<File>, u64)> {
        let state = self.state.lock();
        let segment = state
            .segments
            .iter()
            .find(|segment| segment.start.time == start_time)?;
        Some((segment.file.clone(), segment.bytes))
    }

    /// Erases the values of some records from the files. `is_erased` is also told the revision of
    /// the segment's snapshot.
    pub fn erase(&self, is_erased: impl Fn(i64, &Record) -> bool) -> io::Result<()> {
        self.flush()?;
        let keys = self.keys();
        let segments = self.state.lock().segments.clone();
        for (index, segment) in segments.iter().enumerate() {
            if let Some(rewritten) =
                segment.erase(&keys, |record| is_erased(segment.start.revision, record))?
            {
                self.state.lock().segments[index] = Arc::new(rewritten);
            }
        }
        Ok(())
    }

    /// The space that the history may take. The store shares the disk, and is more important.
    pub fn room(&self) -> io::Result<u64> {
        let disk = nix::sys::statvfs::statvfs(&self.directory)?;
        let free = (disk.blocks_available() as u64).saturating_mul(disk.fragment_size() as u64);
        Ok(self.bounds.bytes.min(free.saturating_add(self.bytes()) / 4))
    }

    pub fn bytes(&self) -> u64 {
        self.state
            .lock()
            .segments
            .iter()
            .map(|segment| segment.bytes)
            .sum()
    }

    /// Gives up the oldest part until the rest is within the bounds, with `reserved` bytes to spare
    /// for a snapshot. The newest segment stays. It gives up a namespace only for a snapshot, which
    /// ends it: that namespace is not recorded until then.
    pub fn trim(&self, now: i64, reserved: u64) -> io::Result<()> {
        let room = self.room()?;
        loop {
            let segments = self.state.lock().segments.clone();
            let [oldest, next, ..] = &segments[..] else {
                return Ok(());
            };
            // It knows the cluster until the next one begins, unless there is a gap.
            let is_joined = next.start.follows <= oldest.end().through;
            let ends = oldest
                .end()
                .until
                .max(if is_joined { next.start.time } else { 0 });
            if ends >= now - self.bounds.age && segments.len() <= MAX_SEGMENTS {
                if self.bytes() + reserved <= room {
                    return Ok(());
                }
                let shortened = match reserved {
                    0 => self.shorten_largest(&segments[..segments.len() - 1], room),
                    _ => self.flush().and_then(|()| {
                        let segments = self.state.lock().segments.clone();
                        self.shorten_largest(&segments, room)
                    }),
                };
                match shortened {
                    Ok(true) => continue,
                    Ok(false) => {}
                    // Removing a file needs neither free space nor its content.
                    Err(error) => {
                        tracing::warn!(%error, "the history gives up its oldest file for all namespaces")
                    }
                }
            }
            self.remove(0)?;
        }
    }

    fn remove(&self, position: usize) -> io::Result<()> {
        let path = self.state.lock().segments[position].path.clone();
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => self.state.lock().segments.remove(position),
        };
        Ok(())
    }

    /// Takes the oldest part of the largest namespaces out of these segments. False: no namespace
    /// is large.
    fn shorten_largest(&self, segments: &[Arc<Segment>], room: u64) -> io::Result<bool> {
        let Some((mut left_out, position)) = shares::choose(segments, &*self.namespaces)? else {
            return Ok(false);
        };
        let segment = &segments[position];
        tracing::info!(namespaces = ?left_out, "the history is full, and gives up the oldest part of its largest namespaces");
        left_out.extend(segment.left_out.iter().cloned());
        let can_continue = |before: &Segment| {
            let Start {
                store,
                revision,
                follows,
                ..
            } = segment.start;
            let (bytes, records) = size(&before.blocks[before.changes()]);
            (store, revision, follows) == (before.start.store, before.end().through, before.end().through)
                && before.left_out.is_subset(&left_out)
                // It would have been ended itself.
                && bytes < room / 16 && records < SEGMENT_RECORDS
                && segment.end().until - before.start.time < self.bounds.age / 7
        };
        let first = position
            .checked_sub(1)
            .filter(|before| can_continue(&segments[*before]))
            .unwrap_or(position);
        let file = shares::rewrite(
            &segments[first..=position],
            &left_out,
            &*self.namespaces,
            &self.keys(),
        )?;
        let rewritten = Arc::new(file.finish()?);
        self.state.lock().segments[first] = rewritten;
        // After a crash here the two overlap, as copies from other servers do.
        if first < position {
            self.remove(position)?;
        }
        Ok(true)
    }

    /// Whether a new segment should begin. A snapshot reads the whole store, so the changes have to
    /// outweigh it first, unless they would outstay the bounds.
    pub fn is_due(&self, now: i64, room: u64) -> bool {
        let Some(last) = self.state.lock().segments.last().cloned() else {
            return false;
        };
        let (snapshot, changes) = last.blocks.split_at(last.snapshot_blocks);
        let ((snapshot_bytes, objects), (bytes, records)) = (size(snapshot), size(changes));
        bytes >= (2 * snapshot_bytes).clamp(room / 16, room / 4)
            || records >= SEGMENT_RECORDS.max(2 * objects)
            || (records > 0 && now - last.start.time >= self.bounds.age / 7)
    }

    /// With `present`, the history is known to be complete until that time.
    pub fn view(&self, present: Option<i64>) -> View {
        let state = self.state.lock();
        let mut segments = state.segments.clone();
        if let Some(last) = segments.last_mut() {
            let head = Head {
                until: state.draft.head.until.max(present.unwrap_or(0)),
                ..state.draft.head
            };
            Arc::make_mut(last).blocks.push(Block {
                head,
                body: Body::Unwritten(Arc::new(state.draft.clone())),
            });
        }
        View::new(segments, state.keys.clone())
    }
}

/// Bytes and records.
fn size(blocks: &[Block]) -> (u64, u64) {
    let heads = blocks.iter().map(|block| &block.head);
    heads.fold((0, 0), |(bytes, records), head| {
        (bytes + head.body_bytes(), records + u64::from(head.records))
    })
}

/// An empty draft behind a block.
fn following(head: &Head) -> Draft {
    Draft {
        head: Head {
            through: head.through,
            until: head.until,
            ..Head::default()
        },
        ..Draft::default()
    }
}

fn drafts(directory: &Path) -> io::Result<Vec<PathBuf>> {
    paths(directory, |path| {
        path.file_name().is_some_and(keelson_files::is_draft)
            || path.extension().is_some_and(|own| own == UNFINISHED)
    })
}

/// Removes the history's files, and nothing else in the directory.
pub fn remove_all(directory: &Path) -> io::Result<()> {
    if !directory.exists() {
        return Ok(());
    }
    let files = [
        with_extension(directory, EXTENSION)?,
        with_extension(directory, key_files::EXTENSION)?,
        drafts(directory)?,
    ];
    files.iter().flatten().try_for_each(std::fs::remove_file)
}
