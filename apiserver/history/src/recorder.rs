//! The actor that fills the history's files from the store's events.
//!
//! It holds a block in memory for up to a minute. That loses nothing in a crash: the store keeps
//! five minutes of revisions, and after a start, an error or an overflow the recorder goes on
//! behind the last block on disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use apiserver_cache::tap::{Batch, Replay, Replayed};
use apiserver_cluster::Cluster;
use apiserver_storage::author;
use apiserver_storage::author::Stamp;
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_grpc::mvccpb::event::EventType;
use keelson_grpc::mvccpb::{Event, KeyValue};
use keelson_process::{Backoff, BoxError};
use prost::Message;
use tokio::time::Instant;

use super::files::{
    self, Action, Archive, Draft, Namespaces, NewSegment, Position, Record, Start, Usage, key_files,
};
use super::names::ROOT;
use super::{History, forget, keys};

const ADVICE: &str = "raise --history-max-size, or make room on the disk";
const FLUSH_AFTER: Duration = Duration::from_secs(60);
/// Events gather for this long, so that a busy server wakes the recorder seldom.
const LINGER: Duration = Duration::from_millis(25);
/// How often the age of the files is checked while nothing happens.
const MAX_SLEEP: Duration = Duration::from_secs(3600);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(120));
const LAST_EVENTS_TIMEOUT: Duration = Duration::from_secs(2);
/// Each reads up to half of the history's space from the store.
const SNAPSHOT_ATTEMPTS: usize = 8;
/// '0' is the character after '/'.
const ROOT_END: &str = "/registry0";
/// Leases and Nodes, whose updates without an author are heartbeats.
const BEATING: [&[u8]; 2] = [b"/registry/leases/", b"/registry/minions/"];

/// Runs until it is dropped.
#[keelson_process::boxed]
pub async fn record(history: Option<&Arc<History>>, cluster: &Cluster) {
    let Some(history) = history else {
        return std::future::pending().await;
    };
    let mut backoff = BACKOFF;
    loop {
        let began = Instant::now();
        let Err(error) = Recorder {
            history,
            cluster,
            last_stamp: 0,
        }
        .run()
        .await;
        if began.elapsed() > BACKOFF.limit {
            backoff.reset();
        }
        tracing::warn!(%error, directory = %history.archive.directory.display(), "the history is not being recorded");
        history.failures.inc();
        history
            .progress
            .send_modify(|progress| *progress = Err(error.to_string()));
        tokio::time::sleep(backoff.fail()).await;
    }
}

/// After the last request.
#[keelson_process::boxed]
pub async fn finish(history: Option<&Arc<History>>, cluster: &Cluster) {
    let Some(history) = history else { return };
    let (mut recorder, batch) = (
        Recorder {
            history,
            cluster,
            last_stamp: 0,
        },
        cluster.cache().tap().take(),
    );
    if history
        .archive
        .position()
        .is_some_and(|position| (batch.after..batch.through).contains(&position.through))
    {
        // What is left out here, the next start gets from the store.
        let _ = tokio::time::timeout(
            LAST_EVENTS_TIMEOUT,
            recorder.take(batch, Some(files::now())),
        )
        .await;
    }
    if let Err(error) = history.write(Archive::close).await {
        tracing::warn!(%error, "the end of the history could not be written");
    }
}

struct Recorder<'a> {
    history: &'a Arc<History>,
    cluster: &'a Cluster,
    /// Servers' clocks differ, and times must not go backwards.
    last_stamp: i64,
}

impl Recorder<'_> {
    async fn run(mut self) -> Result<!, BoxError> {
        let (history, tap) = (self.history, self.cluster.cache().tap());
        self.resume().await?;
        let longest_sleep =
            MAX_SLEEP.min(Duration::from_micros(history.archive.bounds.age as u64 / 7).max(LINGER));
        let mut upkeep = Instant::now();
        loop {
            let (batch, now) = (tap.take(), files::now());
            self.catch_up(batch.after).await?;
            self.take(batch, Some(now)).await?;
            let recorded = self.position().through;
            history
                .progress
                .send_modify(|progress| *progress = Ok(recorded));
            if Instant::now() >= upkeep {
                self.upkeep().await?;
                upkeep = Instant::now() + longest_sleep;
            } else if history.archive.has_unwritten() {
                upkeep = upkeep.min(Instant::now() + FLUSH_AFTER);
            }
            tokio::select! {
                biased;
                () = history.damaged.notified() => return Err("a file is damaged, so all are checked".into()),
                filled = tokio::time::timeout_at(upkeep, tap.filled()) => if filled.is_ok() {
                    tokio::time::sleep(LINGER).await;
                },
            }
        }
    }

    fn position(&self) -> Position {
        self.history
            .archive
            .position()
            .expect("the recorder begins with a segment")
    }

    async fn resume(&self) -> Result<(), BoxError> {
        let history = self.history;
        let began = history.began.lock().take();
        history.write(Archive::open).await?;
        self.agree_on_keys().await?;
        let (_, store, revision) = self.last_author(0).await?;
        match history.archive.position() {
            // The same backup was restored again, and revisions repeat.
            Some(position) if position.store == store && position.through > revision => {
                self.begin_after_gap(began, Some(i64::MAX)).await?;
            }
            Some(position) if position.store == store => history.incomplete.notify_one(),
            _ => self.begin_after_gap(began, None).await?,
        }
        forget::apply(history, self.cluster).await
    }

    async fn agree_on_keys(&self) -> Result<(), BoxError> {
        let (history, store) = (self.history, self.cluster.store());
        let recover =
            |known| history.write(move |archive| key_files::recover(&archive.directory, &known));
        // After a restore, the files have keys that the store has lost. It gets them back, for the
        // other servers.
        let known = recover(keys::agree(store, &history.archive.keys()).await?).await?;
        let mut keys = keys::agree(store, &known).await?;
        keys.merge(&known);
        // No block is written with a key before its copy is on the disk.
        let saved = history.write(|archive| {
            key_files::save(&archive.directory, &keys).map(|()| archive.set_keys(keys))
        });
        Ok(saved.await?)
    }

    /// As of a revision (0: now), that of the last write with an author. Also the ID of the store's
    /// cluster and its present revision.
    async fn last_author(&self, revision: i64) -> Result<(i64, u64, i64), BoxError> {
        let request = RangeRequest {
            key: author::KEY.into(),
            revision,
            ..RangeRequest::default()
        };
        let response = self.cluster.store().range(request).await?;
        let header = response.header.unwrap_or_default();
        Ok((
            response.kvs.first().map_or(0, |pair| pair.mod_revision),
            header.cluster_id,
            header.revision,
        ))
    }

    /// Gets from the store what the feed has not brought.
    async fn catch_up(&mut self, target: i64) -> Result<(), BoxError> {
        let store = self.cluster.store();
        while self.position().through < target {
            let mut replay = Replay::start(store, self.position().through).await?;
            while self.position().through < target {
                match replay.next().await? {
                    Replayed::Batch(batch) => self.take(batch, None).await?,
                    Replayed::Compacted(revision) => {
                        self.skip_to(revision).await?;
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    /// The store has given up the revisions between the history's end and `oldest`. An idle cluster
    /// leaves no mark of its heartbeats on disk, so this is a gap only if something else happened.
    async fn skip_to(&self, oldest: i64) -> Result<(), BoxError> {
        let position = self.position();
        let (authored, store, _) = self.last_author(oldest).await?;
        if store == position.store && authored <= position.through {
            let start = Start {
                store,
                revision: oldest,
                time: files::now(),
                follows: position.through,
            };
            let (segment, last_written) = self.snapshot(start).await?;
            // An earlier release, or a server without a history, writes without an author.
            if last_written <= position.through {
                self.history.write(|archive| archive.begin(segment)).await?;
                return forget::apply(self.history, self.cluster).await;
            }
        }
        tracing::warn!(
            since = files::time_text(position.until),
            "the store no longer has what this server missed"
        );
        self.begin_after_gap(None, None).await?;
        self.agree_on_keys().await?;
        forget::apply(self.history, self.cluster).await
    }

    /// Begins at this revision and time, or else now.
    async fn begin_after_gap(
        &self,
        at: Option<(i64, i64)>,
        follows: Option<i64>,
    ) -> Result<(), BoxError> {
        let now = files::now();
        let (_, store, present) = self.last_author(0).await?;
        let (revision, time) = at.unwrap_or((present, now));
        let (segment, _) = self
            .snapshot(Start {
                store,
                revision,
                time,
                follows: follows.unwrap_or(revision),
            })
            .await?;
        self.history.write(|archive| archive.begin(segment)).await?;
        self.history.incomplete.notify_one();
        Ok(())
    }

    /// Also returns the last revision in it that cannot be a heartbeat.
    async fn snapshot(&self, mut start: Start) -> Result<(NewSegment, i64), BoxError> {
        let history = self.history;
        let newest = history.archive.summaries().pop();
        // Segments are ordered by it, also when the clock was set back.
        start.time = start
            .time
            .max(newest.map_or(0, |newest| newest.start.time + 1));
        let mut left_out = BTreeSet::new();
        for _ in 0..SNAPSHOT_ATTEMPTS {
            let usage = match self.snapshot_without(start, &left_out).await? {
                Ok(snapshot) => return Ok(snapshot),
                Err(usage) => usage,
            };
            let Some(largest) = usage.largest() else {
                break;
            };
            tracing::warn!(namespaces = ?largest, "these namespaces are too large for the history, and are not recorded: {ADVICE}");
            history.failures.inc();
            left_out.extend(largest);
        }
        Err(format!("the objects take more than half of the history's space: {ADVICE}").into())
    }

    /// The inner error: it takes more than half of the history's space, and these namespaces have
    /// filled that.
    async fn snapshot_without(
        &self,
        start: Start,
        left_out: &BTreeSet<String>,
    ) -> Result<Result<(NewSegment, i64), Usage>, BoxError> {
        let (history, names, mut usage) = (self.history, left_out.clone(), Usage::default());
        let mut segment = history
            .write(move |archive| NewSegment::create(&archive.directory, &names, &archive.keys()))
            .await?;
        let (mut draft, mut last_written) = (Draft::default(), 0);
        let mut pages = self
            .cluster
            .store()
            .pages(ROOT.into(), ROOT_END.into(), start.revision);
        while let Some(page) = pages.next().await? {
            for pair in page
                .into_iter()
                .filter(|pair| history.names.split(&pair.key).is_some())
            {
                last_written = last_written.max(if is_beating(&pair) {
                    pair.create_revision
                } else {
                    pair.mod_revision
                });
                if left_out.contains(history.names.of_key(&pair.key)) {
                    continue;
                }
                draft.push(
                    Record {
                        key: pair.key,
                        revision: pair.mod_revision,
                        ..Record::default()
                    },
                    &pair.value,
                );
                if draft.is_full() {
                    let full = std::mem::take(&mut draft);
                    let fits;
                    let growing = history.write(move |archive| {
                        grow(archive, &mut segment, &mut usage, &full)
                            .map(|fits| (segment, usage, fits))
                    });
                    (segment, usage, fits) = growing.await?;
                    if !fits {
                        return Ok(Err(usage));
                    }
                }
            }
        }
        let ended = history.write(move |archive| {
            segment
                .end_snapshot(draft, start, &archive.keys())
                .map(|()| segment)
        });
        Ok(Ok((ended.await?, last_written)))
    }

    /// `seen` is when the events arrived, unless they are replayed.
    async fn take(&mut self, batch: Batch, seen: Option<i64>) -> Result<(), BoxError> {
        let (
            archive,
            Position {
                through, mut until, ..
            },
        ) = (&self.history.archive, self.position());
        let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |pair| pair.mod_revision);
        let (mut has_new_keys, mut has_forgotten, now) = (false, false, files::now());
        for events in batch
            .events
            .chunk_by(|left, right| revision_of(left) == revision_of(right))
        {
            let revision = revision_of(&events[0]);
            if revision <= through {
                continue;
            }
            let pairs = events.iter().filter_map(|event| event.kv.as_ref());
            has_new_keys |= pairs.clone().any(|pair| pair.key == keys::SECRET);
            has_forgotten |= pairs.clone().any(|pair| pair.key == forget::KEY);
            let stamp = pairs
                .clone()
                .find(|pair| pair.key == author::KEY)
                .and_then(|it| Stamp::decode(it.value.clone()).ok());
            let Stamp { time, author } = match stamp {
                Some(stamp) => {
                    self.last_stamp = stamp.time.min(now).max(self.last_stamp);
                    Stamp {
                        time: self.last_stamp,
                        ..stamp
                    }
                }
                None => Stamp {
                    time: seen.unwrap_or(until),
                    ..Stamp::default()
                },
            };
            until = until.max(time);
            let records = events.iter().enumerate().filter_map(|(index, event)| {
                let pair = event
                    .kv
                    .as_ref()
                    .filter(|pair| self.history.names.split(&pair.key).is_some())?;
                let action = match event.r#type() {
                    EventType::Delete => Action::Deleted,
                    EventType::Put if pair.create_revision == revision => Action::Created,
                    EventType::Put if author.is_empty() && is_beating(pair) => return None,
                    EventType::Put => Action::Updated,
                };
                self.history.recorded.inc();
                let (key, author, is_side_effect) = (
                    pair.key.clone(),
                    author.clone(),
                    index > 0 && !author.is_empty(),
                );
                Some((
                    Record {
                        key,
                        revision,
                        time,
                        action: action.into(),
                        author,
                        length: 0,
                        is_side_effect,
                    },
                    &pair.value[..],
                ))
            });
            if archive.append(records, revision, until) {
                self.upkeep().await?;
            }
        }
        if batch.through > through {
            archive.append([], batch.through, seen.unwrap_or(until));
        }
        if has_new_keys {
            self.agree_on_keys().await?;
        }
        if has_forgotten {
            forget::apply(self.history, self.cluster).await?;
        }
        Ok(())
    }

    /// Writes what is in memory, and keeps the files within their bounds.
    async fn upkeep(&self) -> Result<(), BoxError> {
        let is_due = self.history.write(|archive| {
            if archive.has_unwritten() {
                archive.flush()?;
            }
            archive.trim(files::now(), 0)?;
            Ok(archive.is_due(files::now(), archive.room()?))
        });
        if is_due.await? {
            let Position { store, through, .. } = self.position();
            let (segment, _) = self
                .snapshot(Start {
                    store,
                    revision: through,
                    time: files::now(),
                    follows: through,
                })
                .await?;
            self.history
                .write(|archive| {
                    archive
                        .begin(segment)
                        .and_then(|()| archive.trim(files::now(), 0))
                })
                .await?;
        }
        Ok(())
    }
}

fn is_beating(pair: &KeyValue) -> bool {
    BEATING.iter().any(|prefix| pair.key.starts_with(prefix))
}

/// Appends a block to a snapshot, for which older segments make room. False: it takes more than
/// half of the history's space.
fn grow(
    archive: &Archive,
    segment: &mut NewSegment,
    usage: &mut Usage,
    block: &Draft,
) -> std::io::Result<bool> {
    let before = segment.bytes();
    segment.append(block, &archive.keys())?;
    usage.add_draft(&*archive.namespaces, block, segment.bytes() - before)?;
    if segment.bytes() > archive.room()? / 2 {
        return Ok(false);
    }
    archive.trim(files::now(), segment.bytes()).map(|()| true)
}
