//! The Raft log: the newest entries in memory, all of them on the disk.
//!
//! Appending puts the entries into memory and hands them to the writer's thread, which acknowledges
//! them when they are durable. Readers take from memory what is there and the rest from the
//! journal.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{Stream, StreamExt as _, stream};
use openraft::async_runtime::Oneshot;
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::OneshotOf;
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::oneshot;

use super::codec;
use super::log_writer::{Job, LogWriter, Progress, RUN_BYTES, Run};
use super::renewals;
use super::types::{Entry, LogId, Payload, TypeConfig, Vote};
use crate::disk;
use crate::failpoints::{Bug, Point, planted, reached};
use crate::journal::{Journal, Reader};

/// How many bytes of the newest entries are cached in memory.
const MAX_TAIL_BYTES: usize = 4 << 20;
/// About how many bytes of entries one batched read returns.
const READ_BATCH_BYTES: usize = 1 << 20;

/// The Raft log as openraft's storage: the journal on disk, with the newest entries cached in
/// memory. Cheap to clone.
#[derive(Clone)]
pub struct Log {
    journal: Reader,
    tail: Arc<Mutex<Tail>>,
    writer: Arc<LogWriter>,
    progress: Arc<Progress>,
}

/// The in-memory part of the log: its newest entries, the vote, and the last, committed and purged
/// positions.
#[derive(Default)]
struct Tail {
    /// The newest entries, without gaps up to `last`.
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Replaces [`MAX_TAIL_BYTES`].
    max_bytes: Option<usize>,
    last: Option<LogId>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// The last entries, if they were acknowledged and not given to the writer: see [`renewals`].
    deferred: Vec<Entry>,
    /// True if the last appended membership has other members. It takes effect before openraft's
    /// metrics show it.
    has_other_members: bool,
}

/// Encodes consecutive entries for the journal, in runs of up to [`RUN_BYTES`].
fn encode_runs<'a>(entries: impl Iterator<Item = &'a Entry>) -> io::Result<Vec<Run>> {
    let mut runs: Vec<Run> = Vec::new();
    for entry in entries {
        let encoded = codec::entry_to_wire(entry);
        if runs
            .last()
            .is_none_or(|run| run.entries.len() + encoded.encoded_len() > RUN_BYTES)
        {
            runs.push(Run {
                first: entry.index(),
                ..Run::default()
            });
        }
        if let Some(run) = runs.last_mut() {
            encoded
                .encode_length_delimited(&mut run.entries)
                .map_err(io::Error::other)?;
            run.count += 1;
        }
    }
    Ok(runs)
}

/// Estimates how much memory an entry takes.
pub(super) fn estimated_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        Payload::Normal(command) => command.encoded.len() + 128,
        Payload::Blank | Payload::Membership(_) => 256,
    }
}

impl Log {
    /// Opens the log on a journal and starts its writer thread. With fewer than `reserve` bytes
    /// free in `directory`, the writer reports low space.
    pub fn open(journal: Journal, directory: PathBuf, reserve: u64) -> disk::Result<Self> {
        Self::with_writer(journal, |journal, progress| {
            LogWriter::start(journal, progress, directory, reserve)
        })
    }

    /// Opens the log on a journal, with the writer that `start` creates.
    pub fn with_writer(
        journal: Journal,
        start: impl FnOnce(Journal, Arc<Progress>) -> io::Result<LogWriter>,
    ) -> disk::Result<Self> {
        let head = journal.head().clone();
        let purged = head.purged.map(codec::log_id);
        let reader = journal.reader();
        let newest = reader
            .last()?
            .and_then(|entry| entry.log_id)
            .map(codec::log_id);
        let last = newest.max(purged);
        let progress = Arc::new(Progress::default());
        progress
            .written
            .store(last.map_or(0, |last| last.index), Ordering::Release);
        progress
            .term
            .store(head.vote.map_or(0, |vote| vote.term), Ordering::Release);
        let writer = start(journal, progress.clone()).map_err(|source| disk::Error::File {
            what: "start the writer of",
            path: "log".into(),
            source,
        })?;
        let vote = head.vote.map(codec::vote);
        let committed = head.committed.map(codec::log_id);
        let tail = Tail {
            last,
            purged,
            vote,
            committed,
            ..Tail::default()
        };
        Ok(Self {
            journal: reader,
            tail: Arc::new(Mutex::new(tail)),
            writer: Arc::new(writer),
            progress,
        })
    }

    /// Sets how many bytes of the newest entries are cached, from the next append on.
    pub fn limit_tail(&self, bytes: usize) {
        self.tail.lock().max_bytes = Some(bytes);
    }

    /// Drops the entries up to index `last` from memory, as far as they are on disk.
    pub fn evict(&self, last: u64) {
        let mut tail = self.tail.lock();
        let last = last.min(self.progress.written.load(Ordering::Acquire));
        while tail
            .entries
            .front()
            .is_some_and(|entry| entry.log_id.index <= last)
        {
            tail.pop_oldest();
        }
    }

    /// See [`Reader::last_beyond`].
    pub fn last_beyond(&self, bytes: u64) -> Option<u64> {
        self.journal.last_beyond(bytes)
    }

    pub fn progress(&self) -> &Arc<Progress> {
        &self.progress
    }

    /// Returns true if the log has never had an entry or a vote.
    pub fn is_empty(&self) -> bool {
        let tail = self.tail.lock();
        tail.last.is_none() && tail.vote.is_none()
    }

    /// Returns the newest vote, which may not be synced yet. No peer has been told of a newer one.
    pub fn vote(&self) -> Option<Vote> {
        self.tail.lock().vote
    }

    /// Returns the index of the last purged entry, or 0 if none was purged.
    pub fn purged(&self) -> u64 {
        self.tail.lock().purged.map_or(0, |purged| purged.index)
    }

    /// Makes the journal continue in a fresh file, so that the earlier ones can be erased. See
    /// [`Journal::start_new_file`].
    pub async fn start_new_file(&self) -> io::Result<()> {
        self.submit_and_wait(|done| Job::NewFile { done }).await
    }

    /// Writes the Lease renewals that were deferred in memory, and waits until they are synced.
    pub async fn write_deferred(&self) -> io::Result<()> {
        let (done, flushed) = <OneshotOf<TypeConfig> as Oneshot>::channel();
        {
            // The job is sent under the lock, so that no later entry reaches the writer first.
            let mut tail = self.tail.lock();
            if tail.deferred.is_empty() {
                return Ok(());
            }
            let runs = encode_runs(tail.take_deferred().iter())?;
            self.writer.send(Job::Append {
                runs,
                flushed: IOFlushed::signal(done),
            })?;
        }
        flushed
            .await
            .map_err(|_| io::Error::other("the log's writer has ended"))?
    }

    /// Sends a job to the writer, and waits until its result is on disk.
    async fn submit_and_wait(
        &self,
        job: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Job,
    ) -> io::Result<()> {
        let (done, outcome) = oneshot::channel();
        self.writer.send(job(done))?;
        outcome
            .await
            .map_err(|_| io::Error::other("the log's writer has ended"))?
    }

    /// Reads the entries in `start..end` from memory or the journal, and stops after about `limit`
    /// bytes.
    fn read(&self, start: u64, end: u64, limit: usize) -> io::Result<Vec<Entry>> {
        let mut found = Vec::new();
        let mut bytes = 0;
        let mut next = start;
        let from_memory = |next: u64, found: &mut Vec<Entry>, bytes: &mut usize| -> bool {
            let tail = self.tail.lock();
            let Some(first) = tail.entries.front().map(|entry| entry.log_id.index) else {
                return false;
            };
            if next < first {
                return false;
            }
            for entry in tail.entries.iter().skip((next - first) as usize) {
                if entry.log_id.index >= end || *bytes >= limit {
                    break;
                }
                *bytes += estimated_bytes(entry);
                found.push(entry.clone());
            }
            true
        };
        if from_memory(next, &mut found, &mut bytes) {
            return Ok(found);
        }
        for entry in self.journal.read(start, end, limit)? {
            let entry = codec::entry(entry)?;
            next += 1;
            bytes += estimated_bytes(&entry);
            found.push(entry);
        }
        if next >= end || bytes >= limit {
            return Ok(found);
        }
        // The entries after the journal's end are not written yet, so they are still in memory.
        from_memory(next, &mut found, &mut bytes);
        Ok(found)
    }
}

fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for Log {
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open_bounds(&range);
        let log = self.clone();
        // Read in bounded batches: after a restart the range covers every entry that was not
        // applied.
        stream::unfold(Some(start), move |next| {
            let log = log.clone();
            async move {
                let next = next.filter(|next| *next < end)?;
                match log.read(next, end, READ_BATCH_BYTES) {
                    Ok(entries) if entries.is_empty() => None,
                    Ok(entries) => {
                        let after = next + entries.len() as u64;
                        Some((
                            stream::iter(entries.into_iter().map(Ok).collect::<Vec<_>>()),
                            Some(after),
                        ))
                    }
                    Err(error) => Some((stream::iter(vec![Err(error)]), None)),
                }
            }
        })
        .flatten()
        .boxed()
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = half_open_bounds(&range);
        self.read(start, end, usize::MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.tail.lock().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, READ_BATCH_BYTES)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.tail.lock();
        Ok(LogState {
            last_purged_log_id: tail.purged,
            last_log_id: tail.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.tail.lock().vote = Some(*vote);
        let vote = codec::vote_to_wire(vote);
        if planted(Bug::LostVote) {
            return Ok(());
        }
        reached(Point::BeforeVote);
        self.submit_and_wait(|done| Job::Vote { vote, done })
            .await?;
        reached(Point::AfterVote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.tail.lock().committed = committed;
        if let Some(committed) = committed {
            *self.progress.committed.lock() = Some(codec::log_id_to_wire(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.tail.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        reached(Point::BeforeAppend);
        let entries: Vec<Entry> = entries.into_iter().collect();
        let written = self.progress.written.load(Ordering::Acquire);
        let mut tail = self.tail.lock();
        let is_deferred =
            self.progress.lone_writes.is_only_member() && tail.may_defer(&entries, written);
        let runs = if is_deferred {
            Vec::new()
        } else {
            encode_runs(tail.take_deferred().iter().chain(&entries))?
        };
        if is_deferred {
            tail.deferred.extend(entries.iter().cloned());
        }
        entries.into_iter().for_each(|entry| tail.push(entry));
        tail.shrink(written);
        drop(tail);
        if is_deferred {
            callback.io_completed(Ok(()));
            return Ok(());
        }
        self.writer.send(Job::Append {
            runs,
            flushed: callback,
        })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write_deferred().await?;
        let from = last.map_or(0, |last| last.index + 1);
        {
            let mut tail = self.tail.lock();
            while tail
                .entries
                .back()
                .is_some_and(|entry| entry.log_id.index >= from)
            {
                let gone = tail.entries.pop_back();
                tail.bytes -= gone.as_ref().map_or(0, estimated_bytes);
            }
            tail.last = last.max(tail.purged);
            self.progress
                .written
                .fetch_min(from.saturating_sub(1), Ordering::AcqRel);
        }
        self.submit_and_wait(|done| Job::Truncate { from, done })
            .await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.write_deferred().await?;
        {
            let mut tail = self.tail.lock();
            tail.purged = tail.purged.max(Some(upto));
            tail.last = tail.last.max(Some(upto));
            while tail
                .entries
                .front()
                .is_some_and(|entry| entry.log_id.index <= upto.index)
            {
                tail.pop_oldest();
            }
        }
        let index = upto.index.cast_signed();
        let upto = codec::log_id_to_wire(&upto);
        reached(Point::BeforePurge);
        self.submit_and_wait(|done| Job::Purge { upto, done })
            .await?;
        self.progress.purged.set(index);
        reached(Point::AfterPurge);
        Ok(())
    }
}

impl Tail {
    /// Returns true if `entries` are all Lease renewals that may be acknowledged before they are
    /// written. Acknowledgements are in order, so the writer must have finished all earlier
    /// entries.
    fn may_defer(&self, entries: &[Entry], written: u64) -> bool {
        let first = self.deferred.first().or(entries.first());
        first.is_some_and(|first| first.index() == written + 1)
            && !self.has_other_members
            && self.deferred.len() + entries.len() <= renewals::MAX_DEFERRED
            && entries.iter().all(renewals::is_renewal)
    }

    /// Takes the deferred renewals for writing, without the values that later renewals have
    /// overwritten.
    fn take_deferred(&mut self) -> Vec<Entry> {
        renewals::condensed(&std::mem::take(&mut self.deferred))
    }

    fn push(&mut self, entry: Entry) {
        if let Payload::Membership(membership) = &entry.payload {
            self.has_other_members = membership.nodes().count() > 1;
        }
        self.bytes += estimated_bytes(&entry);
        self.last = Some(entry.log_id);
        self.entries.push_back(entry);
    }

    /// Evicts the oldest entries until the tail fits its limit. Entries after index `written` stay,
    /// because they are not on disk yet.
    fn shrink(&mut self, written: u64) {
        let max_bytes = self.max_bytes.unwrap_or(MAX_TAIL_BYTES);
        while self.bytes > max_bytes
            && self
                .entries
                .front()
                .is_some_and(|entry| entry.log_id.index <= written)
        {
            self.pop_oldest();
        }
    }

    fn pop_oldest(&mut self) {
        if let Some(gone) = self.entries.pop_front() {
            self.bytes -= estimated_bytes(&gone);
        }
    }
}
