//! The log's one writer: a thread that makes whatever is queued durable together.
//!
//! Everything that waits is one frame of the journal, one write and one `fdatasync`; then all of it
//! is acknowledged. While the disk is busy the next frame gathers, so the frames grow with the load
//! and a lone write waits for nobody. A write that has the member to itself is made where it is
//! appended, if the disk was quick of late.

use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use keelson_grpc::raft as wire;
use keelson_grpc::raft::{JournalFrame, JournalRun};
use keelson_process::liveness::{Pending, Work};
use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::oneshot;

use super::lone_writes::LoneWrites;
use super::types::TypeConfig;
use crate::disk::{self, free_space};
use crate::failpoints::{Bug, planted};
use crate::journal::Journal;

/// The size at which a frame is closed. A larger frame would only delay its first entries.
const MAX_FRAME_BYTES: usize = 4 << 20;
/// Free space is measured after this time, or after an eighth of the reserve was written.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Entries up to this many bytes share a run, which is read as a whole.
pub const RUN_BYTES: usize = 256 << 10;
/// A write that takes longer than this marks the disk as too slow for inline writes, which block a
/// runtime thread.
const SLOW_WRITE_THRESHOLD: Duration = Duration::from_millis(20);
/// After a slow write, all writes go through the writer's thread for this long.
const INLINE_WRITE_BACKOFF: Duration = Duration::from_secs(1);

/// Some consecutive entries, encoded one after the other.
#[derive(Default)]
pub struct Run {
    pub first: u64,
    pub count: u64,
    pub entries: Vec<u8>,
}

/// The channel on which the writer reports that a job is durable, or has failed.
type Done = oneshot::Sender<std::io::Result<()>>;

/// A change that the writer is asked to make durable.
pub enum Job {
    Append {
        runs: Vec<Run>,
        flushed: IOFlushed<TypeConfig>,
    },
    Vote {
        vote: wire::Vote,
        done: Done,
    },
    /// Removes the entries at index `from` and after it.
    Truncate {
        from: u64,
        done: Done,
    },
    /// Removes the entries up to and including `upto`.
    Purge {
        upto: wire::LogId,
        done: Done,
    },
    /// See [`Journal::start_new_file`].
    NewFile {
        done: Done,
    },
}

/// The positions, disk-space flags and counters that the log's writer shares with the rest of the
/// member.
#[derive(Default)]
pub struct Progress {
    /// The highest index that readers find on the disk.
    pub written: AtomicU64,
    /// True if the free disk space is below the reserve. Writes that add data are then rejected.
    pub low_space: AtomicBool,
    /// Three quarters of the reserve are used up too: the rest is for deletes.
    pub no_space: AtomicBool,
    /// The term of the newest vote on disk.
    pub term: AtomicU64,
    /// The newest committed log ID that is not written yet. It goes with the next frame, and causes
    /// no write of its own.
    pub committed: Mutex<Option<wire::LogId>>,
    pub syncs: Counter,
    pub entries: Counter,
    /// The index of the last purged entry.
    pub purged: Gauge,
    /// See [`Journal::old_files`].
    pub old_files: AtomicUsize,
    /// Tells the writer whether an inline write would keep other requests waiting.
    pub lone_writes: Arc<LoneWrites>,
}

/// The handle by which jobs are sent to the log's writer thread.
pub struct LogWriter {
    jobs: Jobs,
}

/// Where jobs are sent: to the writer's thread, or to a task in the simulation.
enum Jobs {
    Thread {
        queue: mpsc::Sender<(Job, Pending)>,
        shared: Arc<Shared>,
    },
    #[cfg(test)]
    Task(tokio::sync::mpsc::UnboundedSender<Job>),
}

/// The state that the writer's thread shares with callers that write inline.
struct Shared {
    writer: Mutex<Writer>,
    writes: Arc<Work>,
    lone_writes: Arc<LoneWrites>,
    /// Jobs that were given to the thread and are not done.
    queued: AtomicUsize,
}

/// Owns the journal, writes groups of jobs to it, and monitors the disk's speed and free space.
struct Writer {
    journal: Journal,
    writes: Arc<Work>,
    progress: Arc<Progress>,
    space: Option<SpaceCheck>,
    space_checked: Option<Instant>,
    bytes_since_space_check: u64,
    /// When a write last took the disk longer than [`SLOW_WRITE_THRESHOLD`].
    last_slow_write: Option<Instant>,
    /// The cause of a failed write or sync. The disk's content is unknown afterwards, so every
    /// later write fails too.
    failed: Option<String>,
}

/// The directory whose free disk space is monitored, and the threshold for it.
struct SpaceCheck {
    directory: File,
    path: PathBuf,
    /// With fewer free bytes than this, space counts as low.
    reserve: u64,
}

/// A batch of jobs that are synced together, with the callbacks that acknowledge them.
#[derive(Default)]
struct Group {
    /// The vote, truncation and purge of the batch. Its entries are in `runs`.
    frame: JournalFrame,
    starts_new_file: bool,
    runs: Vec<Run>,
    bytes: usize,
    flushed: Vec<IOFlushed<TypeConfig>>,
    done: Vec<Done>,
}

impl LogWriter {
    /// Starts the writer's thread. It sets [`Progress::low_space`] when `directory` has fewer than
    /// `reserve` bytes free.
    pub fn start(
        journal: Journal,
        progress: Arc<Progress>,
        directory: PathBuf,
        reserve: u64,
    ) -> std::io::Result<Self> {
        let (queue, jobs) = mpsc::channel();
        let lone_writes = progress.lone_writes.clone();
        let space = SpaceCheck {
            directory: File::open(&directory)?,
            path: directory,
            reserve,
        };
        let writer = Writer::new(journal, progress, Some(space));
        let (writes, writer) = (writer.writes.clone(), Mutex::new(writer));
        let shared = Arc::new(Shared {
            writer,
            writes,
            lone_writes,
            queued: AtomicUsize::new(0),
        });
        let working = shared.clone();
        keelson_process::supervision::vital::spawn_thread("log-writer", move || {
            working.run(&jobs)
        })?;
        Ok(Self {
            jobs: Jobs::Thread { queue, shared },
        })
    }

    /// Starts the writer as a task of the simulation, in which each write takes `disk_time()`.
    #[cfg(test)]
    pub fn simulated(
        journal: Journal,
        progress: Arc<Progress>,
        mut disk_time: impl FnMut() -> std::time::Duration + Send + 'static,
    ) -> Self {
        let (jobs, mut queue) = tokio::sync::mpsc::unbounded_channel();
        let mut writer = Writer::new(journal, progress, None);
        keelson_process::spawn(async move {
            let mut waiting = None;
            loop {
                let first = match waiting.take() {
                    Some(job) => job,
                    None => match queue.recv().await {
                        Some(job) => job,
                        None => return,
                    },
                };
                let mut group = Group::default();
                waiting = writer.gather(&mut group, first, || queue.try_recv().ok());
                if !group.is_empty() {
                    group.acknowledge_if_planted();
                    tokio::time::sleep(disk_time()).await;
                    writer.commit(group);
                    while queue.is_empty() && writer.reclaim_step() {}
                }
            }
        });
        Self {
            jobs: Jobs::Task(jobs),
        }
    }

    /// Queues a job for the writer's thread, or writes a lone append inline. The job's own callback
    /// reports the result.
    pub fn send(&self, job: Job) -> std::io::Result<()> {
        let sent = match &self.jobs {
            Jobs::Thread { queue, shared } => {
                let Some(job) = shared.try_write_inline(job) else {
                    return Ok(());
                };
                shared.queued.fetch_add(1, Ordering::AcqRel);
                queue.send((job, shared.writes.begin())).is_ok()
            }
            #[cfg(test)]
            Jobs::Task(jobs) => jobs.send(job).is_ok(),
        };
        if sent {
            Ok(())
        } else {
            Err(std::io::Error::other("the log's writer has ended"))
        }
    }
}

impl Shared {
    /// Runs the writer's thread: gathers queued jobs into groups and commits each, until the queue
    /// is closed.
    fn run(&self, queue: &mpsc::Receiver<(Job, Pending)>) {
        self.writer.lock().check_space();
        let mut waiting = None;
        while let Some(first) = waiting.take().or_else(|| self.next(queue)) {
            let mut writer = self.writer.lock();
            let mut group = Group::default();
            waiting = writer.gather(&mut group, first, || {
                queue.try_recv().ok().map(|(job, _)| job)
            });
            let jobs = group.jobs();
            if jobs > 0 {
                if group.acknowledge_if_planted() {
                    // Imitate a slow disk, to give the planted bug time to lose data.
                    std::thread::sleep(std::time::Duration::from_millis(100));
                }
                writer.commit(group);
                self.queued.fetch_sub(jobs, Ordering::AcqRel);
            }
        }
    }

    /// Waits for the next job, or returns `None` if the queue is closed. While idle it reclaims
    /// purged files one at a time, so that a new job waits for at most one removal.
    fn next(&self, queue: &mpsc::Receiver<(Job, Pending)>) -> Option<Job> {
        loop {
            match queue.try_recv() {
                Ok((job, _)) => return Some(job),
                Err(mpsc::TryRecvError::Empty) if self.writer.lock().reclaim_step() => {}
                Err(_) => return queue.recv().ok().map(|(job, _)| job),
            }
        }
    }

    /// Writes an append on the calling thread and returns `None`, if the disk is fast and no other
    /// request would have to wait. Otherwise returns the job, to be queued. An inline write never
    /// overtakes a queued job.
    fn try_write_inline(&self, job: Job) -> Option<Job> {
        let is_append = matches!(job, Job::Append { .. }) && !planted(Bug::AckBeforeSync);
        if !is_append || !self.lone_writes.is_alone() || self.queued.load(Ordering::Acquire) > 0 {
            return Some(job);
        }
        let Some(mut writer) = self
            .writer
            .try_lock()
            .filter(|writer| writer.is_disk_fast())
        else {
            return Some(job);
        };
        let mut group = Group::default();
        writer.gather(&mut group, job, || None);
        writer.commit(group);
        None
    }
}

impl Writer {
    fn new(journal: Journal, progress: Arc<Progress>, space: Option<SpaceCheck>) -> Self {
        let (space_checked, last_slow_write) = (None, None);
        let writes = Work::of_disk("a write to the Raft log", None);
        Self {
            journal,
            writes,
            progress,
            space,
            space_checked,
            bytes_since_space_check: 0,
            last_slow_write,
            failed: None,
        }
    }

    /// Returns true if no write was slow within the last [`INLINE_WRITE_BACKOFF`].
    fn is_disk_fast(&self) -> bool {
        self.last_slow_write
            .is_none_or(|slow| slow.elapsed() > INLINE_WRITE_BACKOFF)
    }

    /// Reclaims one purged journal file. Returns false if there is none, or if the writer has
    /// failed.
    fn reclaim_step(&mut self) -> bool {
        if self.failed.is_some() {
            return false;
        }
        let _pending = self.writes.begin();
        let reclaimed = self.journal.reclaim_step();
        self.progress
            .old_files
            .store(self.journal.old_files(), Ordering::Release);
        reclaimed.unwrap_or_else(|error| {
            self.fail(error.to_string());
            false
        })
    }

    /// Logs the cause, and makes every later write fail with it.
    fn fail(&mut self, cause: String) {
        tracing::error!(cause, "the log cannot be written");
        self.failed = Some(cause);
    }

    /// Adds `first` and the queued jobs to the group, until the queue is empty or the frame is
    /// full.
    ///
    /// Returns a truncation that has to begin the next group, because the entries before it must be
    /// on disk first.
    fn gather(
        &mut self,
        group: &mut Group,
        first: Job,
        mut queued: impl FnMut() -> Option<Job>,
    ) -> Option<Job> {
        let mut next = Some(first);
        while let Some(job) = next {
            match job {
                Job::Append { runs, flushed } => {
                    for run in runs {
                        group.append(run);
                    }
                    group.flushed.push(flushed);
                }
                Job::Vote { vote, done } => {
                    group.frame.vote = Some(vote);
                    group.done.push(done);
                }
                Job::Purge { upto, done } => {
                    group.frame.purged = Some(upto);
                    group.done.push(done);
                }
                Job::NewFile { done } => {
                    group.starts_new_file = true;
                    group.done.push(done);
                }
                Job::Truncate { from, done } if group.is_empty() => {
                    group.frame.truncate_from = Some(from);
                    group.done.push(done);
                }
                Job::Truncate { .. } => return Some(job),
            }
            if group.bytes >= MAX_FRAME_BYTES {
                return None;
            }
            next = queued();
        }
        None
    }

    /// Writes and syncs a group, and reports the result to each of its jobs.
    fn commit(&mut self, mut group: Group) {
        let _pending = self.writes.begin();
        self.bytes_since_space_check += group.bytes as u64;
        let begun = Instant::now();
        let outcome = match &self.failed {
            Some(cause) => Err(cause.clone()),
            None => self.write(&mut group).map_err(|error| error.to_string()),
        };
        if let Err(cause) = &outcome {
            self.fail(cause.clone());
        }
        if begun.elapsed() > SLOW_WRITE_THRESHOLD {
            self.last_slow_write = Some(Instant::now());
        }
        let response = || outcome.clone().map_err(std::io::Error::other);
        for flushed in group.flushed {
            flushed.io_completed(response());
        }
        for done in group.done {
            // The caller may have been cancelled.
            let _ = done.send(response());
        }
        self.check_space();
    }

    /// Writes a group to the journal as one frame, or as several if it exceeds [`MAX_FRAME_BYTES`].
    fn write(&mut self, group: &mut Group) -> disk::Result<()> {
        if group.starts_new_file {
            self.journal.start_new_file()?;
        }
        let mut frame = std::mem::take(&mut group.frame);
        let mut bytes = 0;
        for run in group.runs.drain(..) {
            if bytes > 0 && bytes + run.entries.len() > MAX_FRAME_BYTES {
                self.write_frame(std::mem::take(&mut frame))?;
                bytes = 0;
            }
            bytes += run.entries.len();
            frame.runs.push(JournalRun {
                first: run.first,
                count: run.count,
                entries: run.entries.into(),
            });
        }
        self.write_frame(frame)
    }

    /// Writes and syncs one frame together with the commit index, and updates the shared progress.
    fn write_frame(&mut self, mut frame: JournalFrame) -> disk::Result<()> {
        let last = frame.runs.last().map(|run| run.first + run.count - 1);
        // A quorum may have committed entries that this disk lacks. Recovery must find every entry
        // up to the stored commit index.
        let reached = last.unwrap_or_else(|| self.progress.written.load(Ordering::Acquire));
        frame.committed = self
            .progress
            .committed
            .lock()
            .take_if(|committed| committed.index <= reached);
        let entries = frame.runs.iter().map(|run| run.count).sum();
        let began = std::time::Instant::now();
        self.journal.write(frame)?;
        self.progress.term.store(
            self.journal.head().vote.map_or(0, |vote| vote.term),
            Ordering::Release,
        );
        crate::metrics::LOG_SYNC.time(&[], began.elapsed());
        self.progress
            .old_files
            .store(self.journal.old_files(), Ordering::Release);
        self.progress.syncs.inc();
        self.progress.entries.inc_by(entries);
        if let Some(last) = last {
            self.progress.written.store(last, Ordering::Release);
        }
        Ok(())
    }

    /// Measures the free disk space if that is due, and updates the `low_space` and `no_space`
    /// flags.
    fn check_space(&mut self) {
        let Some(SpaceCheck {
            directory,
            path,
            reserve,
        }) = &self.space
        else {
            return;
        };
        let is_recent = self
            .space_checked
            .is_some_and(|checked| checked.elapsed() < SPACE_CHECK_INTERVAL);
        if is_recent && self.bytes_since_space_check < *reserve / 8 {
            return;
        }
        self.space_checked = Some(Instant::now());
        self.bytes_since_space_check = 0;
        let free = free_space(directory).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot tell the free space of the disk");
            u64::MAX
        });
        let low = free < *reserve;
        self.progress
            .no_space
            .store(free < *reserve / 4, Ordering::Release);
        if self.progress.low_space.swap(low, Ordering::AcqRel) != low {
            tracing::warn!(low, reserve, directory = %path.display(), "disk space");
        }
    }
}

impl Group {
    /// Returns the number of jobs in the group.
    fn jobs(&self) -> usize {
        self.flushed.len() + self.done.len()
    }

    fn is_empty(&self) -> bool {
        self.jobs() == 0
    }

    /// If a test has planted the bug `AckBeforeSync`, acknowledges the appends before they are
    /// written and returns true.
    fn acknowledge_if_planted(&mut self) -> bool {
        if planted(Bug::AckBeforeSync) {
            self.flushed
                .drain(..)
                .for_each(|flushed| flushed.io_completed(Ok(())));
        }
        planted(Bug::AckBeforeSync)
    }

    /// Adds entries to the group. They are merged into the last run if they follow it and fit
    /// within [`RUN_BYTES`].
    fn append(&mut self, run: Run) {
        self.bytes += run.entries.len();
        if let Some(open) = self.runs.last_mut()
            && open.first + open.count == run.first
            && open.entries.len() + run.entries.len() <= RUN_BYTES
        {
            open.entries.extend_from_slice(&run.entries);
            open.count += run.count;
            return;
        }
        self.runs.push(run);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use keelson_grpc::raft::{LogId, Vote};
    use openraft::async_runtime::Oneshot;
    use openraft::type_config::alias::OneshotOf;

    use super::*;
    use crate::journal::power::PowerDirectory;
    use crate::journal::{File, Files};

    /// Takes a file away only when it is let.
    struct Gated {
        files: PowerDirectory,
        begun: mpsc::Sender<()>,
        let_one: Mutex<mpsc::Receiver<()>>,
    }

    impl Files for Gated {
        fn list(&self) -> std::io::Result<Vec<String>> {
            self.files.list()
        }

        fn open(&self, name: &str) -> std::io::Result<Arc<dyn File>> {
            self.files.open(name)
        }

        fn create(&self, name: &str, length: u64) -> std::io::Result<Arc<dyn File>> {
            self.files.create(name, length)
        }

        fn rename(&self, from: &str, to: &str) -> std::io::Result<()> {
            self.files.rename(from, to)
        }

        fn remove(&self, name: &str) -> std::io::Result<()> {
            // Both fail when the test has no more to say: then all may go.
            let _ = self.begun.send(());
            let _ = self.let_one.lock().recv();
            self.files.remove(name)
        }

        fn sync_directory(&self) -> std::io::Result<()> {
            self.files.sync_directory()
        }
    }

    fn append(index: u64) -> (Job, oneshot::Receiver<Result<(), std::io::Error>>) {
        let (done, flushed) = <OneshotOf<TypeConfig> as Oneshot>::channel();
        let runs = vec![Run {
            first: index,
            count: 1,
            entries: vec![b'e'; 100],
        }];
        (
            Job::Append {
                runs,
                flushed: IOFlushed::signal(done),
            },
            flushed,
        )
    }

    #[tokio::test]
    async fn a_write_that_is_alone_is_made_where_it_is_appended_and_overtakes_nothing() {
        let journal = Journal::recover(
            Path::new("log"),
            Box::new(PowerDirectory::default()),
            1 << 20,
        )
        .expect("new");
        let progress = Arc::new(Progress::default());
        let writer =
            LogWriter::start(journal, progress.clone(), std::env::temp_dir(), 0).expect("a thread");
        let Jobs::Thread { shared, .. } = &writer.jobs else {
            unreachable!("it has a thread")
        };
        progress.lone_writes.set_only_member(true);

        // The thread holds the journal for a moment when it starts.
        let ((mut job, mut flushed), began) = (append(1), Instant::now());
        while let Some(returned) = shared.try_write_inline(job) {
            assert!(
                began.elapsed() < Duration::from_secs(60),
                "the write is never made inline"
            );
            job = returned;
            std::thread::yield_now();
        }
        assert!(
            matches!(flushed.try_recv(), Ok(Ok(()))),
            "it is done when the call returns"
        );
        assert_eq!(progress.written.load(Ordering::Acquire), 1);

        // Somebody is at the journal: what comes meanwhile is the thread's, and then all that comes
        // before it is done.
        let at_work = shared.writer.lock();
        let (job, mut second) = append(2);
        writer.send(job).expect("sent");
        let (job, mut third) = append(3);
        writer.send(job).expect("sent");
        assert!(second.try_recv().is_err() && third.try_recv().is_err());
        drop(at_work);
        let (job, fourth) = append(4);
        writer.send(job).expect("sent");
        for flushed in [second, third, fourth] {
            flushed.await.expect("answered").expect("written");
        }
        assert_eq!(progress.written.load(Ordering::Acquire), 4);

        // With concurrent writers, and after the disk was slow, it is always the thread's.
        let others = [progress.lone_writes.enter(), progress.lone_writes.enter()];
        assert!(shared.try_write_inline(append(5).0).is_some());
        drop(others);
        shared.writer.lock().last_slow_write = Some(Instant::now());
        assert!(shared.try_write_inline(append(5).0).is_some());
    }

    #[tokio::test]
    async fn after_a_purge_a_write_waits_for_few_files_and_the_rest_goes_when_nobody_writes() {
        let files = PowerDirectory::default();
        let (begun, has_begun) = mpsc::channel();
        let (let_go, let_one) = mpsc::channel();
        let gated = Gated {
            files: files.clone(),
            begun,
            let_one: Mutex::new(let_one),
        };
        let mut journal =
            Journal::recover(Path::new("log"), Box::new(gated), 4 << 10).expect("new");
        for first in 1..=40 {
            let run = JournalRun {
                first,
                count: 1,
                entries: vec![b'e'; 3_000].into(),
            };
            journal
                .write(JournalFrame {
                    runs: vec![run],
                    ..JournalFrame::default()
                })
                .expect("written");
        }
        let count = || {
            Files::list(&files)
                .expect("listed")
                .iter()
                .filter(|name| *name != "synced")
                .count()
        };
        assert_eq!(count(), 40, "each entry has a file of its own");
        let writer =
            LogWriter::start(journal, Arc::default(), std::env::temp_dir(), 0).expect("a thread");

        let (done, purged) = oneshot::channel();
        writer
            .send(Job::Purge {
                upto: LogId { term: 1, index: 39 },
                done,
            })
            .expect("sent");
        let in_time = |response| tokio::time::timeout(Duration::from_secs(10), response);
        let purged = in_time(purged)
            .await
            .expect("the purge waits for no file that is taken away");
        purged.expect("answered").expect("purged");
        // The purge's own frame made the first file the spare one. The next one is about to go,
        // since nobody writes.
        has_begun.recv().expect("it begins");
        let (done, voted) = oneshot::channel();
        writer
            .send(Job::Vote {
                vote: Vote::default(),
                done,
            })
            .expect("sent");
        // That one, and the one that goes with the vote's frame.
        let_go.send(()).expect("the writer waits");
        let_go.send(()).expect("the writer waits");
        let voted = in_time(voted)
            .await
            .expect("the vote waits for no more files");
        voted.expect("answered").expect("written");
        assert_eq!(count(), 38);

        drop((let_go, has_begun));
        let started = Instant::now();
        while count() > 2 {
            assert!(
                started.elapsed() < Duration::from_secs(30),
                "{} files are left",
                count()
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
