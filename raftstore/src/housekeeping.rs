//! What has to be done now and then: checkpoints, compactions that were asked for and those that
//! were not, the release of memory and disk space, alarms.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keelson_grpc::etcdserverpb::{AlarmType, CompactionRequest};
use keelson_grpc::raft as wire;
use keelson_grpc::raft::command::Change;
use keelson_process::BoxError;
use keelson_process::supervision::Actor;
use tokio::time::Instant;

use crate::defragmentation::AutoDefragmentation;
use crate::raft::{Consensus, off_thread};

/// However few they are, they are checkpointed after this time. Each writes all the history that is
/// not compacted yet, which is a good part of what an idle cluster writes.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(7_200);
/// Whoever began a change of the voters has so long to finish it.
const JOINT_GRACE: Duration = Duration::from_secs(2);
/// Steps of a compaction in one turn.
const COMPACT_STEPS: usize = 64;
/// A turn also ends once it has removed this much, so that a compaction of large values delays no
/// other duty for long.
const COMPACT_BYTES: u64 = 64 << 20;
/// A log whose files are larger than this is cut down to [`KEPT_LOG_BYTES`], however few entries it
/// has.
const MAX_LOG_BYTES: u64 = 128 << 20;
const KEPT_LOG_BYTES: u64 = 64 << 20;
/// A log entry stays in memory for between one and two of these, unless newer ones displace it.
const LOG_CACHE_INTERVAL: Duration = Duration::from_secs(60);

/// What is compacted without being asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Everything,
    Time(Duration),
    Revisions(i64),
}

/// Pure: finds the revision that is old enough. Every member samples, and the leader's word counts:
/// one that comes to lead knows what is old.
pub struct AutoCompaction {
    retention: Retention,
    /// Revisions and when they were the newest, oldest first; of those that are old enough, the
    /// last one.
    seen: VecDeque<(Instant, i64)>,
}

impl AutoCompaction {
    pub fn new(retention: Retention) -> Self {
        Self {
            retention,
            seen: VecDeque::new(),
        }
    }

    /// The revision to compact at, if there is something to gain.
    pub fn due(&mut self, now: Instant, revision: i64, compacted: i64) -> Option<i64> {
        let target = match self.retention {
            Retention::Everything => return None,
            Retention::Revisions(kept) => {
                // Not for each single revision: in steps of a tenth of what is kept.
                let target = revision - kept;
                (target - compacted > kept / 10).then_some(target)?
            }
            Retention::Time(kept) => {
                // Ten samples in a span are exact enough.
                let is_due = self
                    .seen
                    .back()
                    .is_none_or(|(seen, _)| now - *seen >= kept / 10);
                if is_due {
                    self.seen.push_back((now, revision));
                }
                let is_old = |sample: Option<&(Instant, i64)>| {
                    sample.is_some_and(|(seen, _)| now - *seen >= kept)
                };
                while is_old(self.seen.get(1)) {
                    self.seen.pop_front();
                }
                // It stays: if nothing comes of it now, the next turn tries again.
                self.seen
                    .front()
                    .filter(|sample| is_old(Some(sample)))
                    .map(|(_, revision)| *revision)?
            }
        };
        (target > compacted).then_some(target)
    }
}

/// Pure: tells when a checkpoint is due. All numbers are of the log's entries.
struct Checkpoints {
    /// So many applied since the last one make the next one due.
    every: u64,
    last: u64,
    /// When the last one was first seen.
    seen: Instant,
    /// What was applied when this life began. A checkpoint of no more than that is no news to
    /// openraft.
    begun: u64,
}

impl Checkpoints {
    /// `done`: the newest that openraft tells of. One that it is asked for while another is under
    /// way never comes, so what was asked for counts for nothing.
    fn is_due(&mut self, now: Instant, applied: u64, done: u64) -> bool {
        if done > self.last.max(self.begun) {
            (self.last, self.seen) = (done, now);
        }
        let entries = applied.saturating_sub(self.last);
        let is_time = entries > 0 && now - self.seen >= CHECKPOINT_EVERY;
        applied > self.begun && (entries >= self.every || is_time)
    }
}

pub struct Housekeeper {
    consensus: Arc<Consensus>,
    auto_compaction: AutoCompaction,
    auto_defragmentation: AutoDefragmentation,
    checkpoints: Checkpoints,
    /// When old entries were last evicted from the log's cache, and what was applied then.
    last_eviction: (Instant, u64),
    /// What was applied when the database was last found on the disk.
    present_at: u64,
    /// Since when this member has led with a change of the voters half done.
    joint_since: Option<Instant>,
}

impl Housekeeper {
    pub fn new(consensus: Arc<Consensus>, retention: Retention, checkpoint_entries: u64) -> Self {
        let begun = consensus.machine().applied_index();
        // What earlier lives applied counts, too: one that ends again and again would never let its
        // log go. The last checkpoint that let some of it go was at least so far behind that.
        let last = consensus
            .log()
            .purged()
            .saturating_add(consensus.settings().kept_entries)
            .min(begun);
        let checkpoints = Checkpoints {
            every: checkpoint_entries,
            last,
            seen: Instant::now(),
            begun,
        };
        Self {
            consensus,
            auto_compaction: AutoCompaction::new(retention),
            auto_defragmentation: AutoDefragmentation::new(Instant::now()),
            checkpoints,
            last_eviction: (Instant::now(), begun),
            present_at: begun,
            joint_since: None,
        }
    }

    async fn checkpoint(&mut self) -> Result<(), BoxError> {
        let applied = self.consensus.machine().applied_index();
        if self
            .checkpoints
            .is_due(Instant::now(), applied, self.consensus.checkpointed())
        {
            self.consensus.checkpoint().await?;
        }
        Ok(())
    }

    /// Bounds the log's files in bytes. It waits while a snapshot is sent, whose receiver needs the
    /// entries after it. The quota bounds the log meanwhile, because compactions wait too.
    async fn limit_log(&self) -> Result<(), BoxError> {
        let log = self.consensus.log();
        if log.last_beyond(MAX_LOG_BYTES).is_none() || self.consensus.machine().is_pinned() {
            return Ok(());
        }
        let Some(last) = log.last_beyond(KEPT_LOG_BYTES) else {
            return Ok(());
        };
        if self.consensus.checkpointed() < last {
            self.consensus.checkpoint().await?;
        }
        Ok(self.consensus.purge_log(last).await?)
    }

    /// Frees the cached log entries and changes that are too old to be asked for.
    fn expire_caches(&mut self) {
        let machine = self.consensus.machine();
        machine.hub().forget_before(machine.compacted());
        let (evicted, applied_then) = self.last_eviction;
        if evicted.elapsed() >= LOG_CACHE_INTERVAL {
            self.consensus.log().evict(applied_then);
            self.last_eviction = (Instant::now(), machine.applied_index());
        }
    }

    /// Gives back the disk space and the memory of a database that has been emptied. The copy needs
    /// some room on the disk.
    async fn defragment(&mut self) -> Result<(), BoxError> {
        let machine = self.consensus.machine().clone();
        let is_due = {
            let state = machine.state();
            let file_bytes = || state.storage.size_on_disk().unwrap_or(0);
            self.auto_defragmentation
                .is_due(Instant::now(), state.live_bytes, file_bytes)
        };
        if !is_due
            || machine.is_pinned()
            || self
                .consensus
                .log()
                .progress()
                .low_space
                .load(Ordering::Acquire)
        {
            return Ok(());
        }
        match off_thread::run(move || machine.defragment()).await? {
            Ok(()) => tracing::info!("defragmented the database, which was almost empty"),
            Err(error) => tracing::warn!(%error, "cannot defragment the database"),
        }
        Ok(())
    }

    async fn compact(&mut self) -> Result<(), BoxError> {
        let machine = self.consensus.machine().clone();
        let has_changed =
            std::mem::replace(&mut self.present_at, machine.applied_index()) != self.present_at;
        off_thread::run(move || {
            if has_changed {
                machine.check_presence();
            }
            let live_bytes = || machine.space(AlarmType::Nospace as i32).1;
            let before = live_bytes();
            for _ in 0..COMPACT_STEPS {
                if !machine.compact_step()? || before.saturating_sub(live_bytes()) >= COMPACT_BYTES
                {
                    break;
                }
            }
            Ok::<_, crate::disk::Error>(())
        })
        .await??;
        let state = self.consensus.machine().state();
        let due = self
            .auto_compaction
            .due(Instant::now(), state.revision, state.compacted);
        if let Some(revision) = due.filter(|_| self.consensus.leadership().is_leader) {
            let compaction = Change::Compaction(CompactionRequest {
                revision,
                physical: false,
            });
            self.propose(compaction).await;
        }
        Ok(())
    }

    /// A disk that fills up by somebody else's doing stops the writes of all members before it
    /// stops this one.
    async fn watch_space(&self) {
        if self
            .consensus
            .log()
            .progress()
            .low_space
            .load(Ordering::Acquire)
        {
            // The next turn tries again.
            let _ = self
                .consensus
                .set_alarm(self.consensus.id(), AlarmType::Nospace, true)
                .await;
        }
    }

    /// A member that is gone cannot lift its alarm, and no write reaches its disk. If it returns,
    /// it raises the alarm again.
    async fn lift_orphaned_alarms(&self) {
        if !self.consensus.leadership().is_leader {
            return;
        }
        let state = self.consensus.machine().state();
        for (member, alarm) in state.alarms.iter().copied() {
            let Ok(alarm) = AlarmType::try_from(alarm) else {
                continue;
            };
            let was_removed =
                self.consensus.peer(member).is_none() && state.members.contains_key(&member);
            let is_away =
                member != self.consensus.id() && self.consensus.dialer().is_unreachable(member);
            if (was_removed || is_away && alarm == AlarmType::Nospace)
                && self.consensus.set_alarm(member, alarm, false).await.is_ok()
            {
                tracing::warn!(
                    member = format!("{member:x}"),
                    ?alarm,
                    "lifted the alarm of a member that is gone"
                );
            }
        }
    }

    async fn finish_change_of_voters(&mut self) {
        let membership = self
            .consensus
            .machine()
            .state()
            .position
            .membership
            .membership
            .clone();
        if !self.consensus.leadership().is_leader
            || membership.is_none_or(|membership| membership.voters.len() < 2)
        {
            self.joint_since = None;
        } else if self.joint_since.get_or_insert_with(Instant::now).elapsed() >= JOINT_GRACE {
            // Without a quorum it waits, and the next turn tries again.
            let _ =
                tokio::time::timeout(JOINT_GRACE, self.consensus.leave_joint_configuration()).await;
        }
    }

    async fn propose(&self, change: Change) {
        if let Err(rejection) = self
            .consensus
            .propose(wire::Command {
                change: Some(change),
            })
            .await
        {
            // The next turn tries again.
            tracing::debug!(error = %rejection, "housekeeping could not propose");
        }
    }
}

impl Actor for Housekeeper {
    type Message = ();

    async fn handle(&mut self, (): ()) -> Result<(), BoxError> {
        self.checkpoint().await?;
        self.limit_log().await?;
        self.compact().await?;
        self.expire_caches();
        self.defragment().await?;
        self.watch_space().await;
        self.lift_orphaned_alarms().await;
        self.finish_change_of_voters().await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_that_did_not_come_is_still_due() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // Started again: the log has gone up to 30, and 40 were applied.
        let mut checkpoints = Checkpoints {
            every: 20,
            last: 30,
            seen: start,
            begun: 40,
        };
        assert!(
            !checkpoints.is_due(at(1_000), 40, 40),
            "no news to openraft"
        );
        assert!(!checkpoints.is_due(at(1), 49, 40));
        assert!(checkpoints.is_due(at(2), 50, 40));
        // It is under way, and at the end the 51st is in it.
        assert!(checkpoints.is_due(at(3), 75, 40));
        assert!(
            checkpoints.is_due(at(4), 75, 51),
            "the disk was slow, and what came meanwhile is not in it"
        );
        assert!(!checkpoints.is_due(at(5), 76, 75));
        assert!(!checkpoints.is_due(at(7_204), 76, 75));
        assert!(
            checkpoints.is_due(at(7_205), 76, 75),
            "however few they are"
        );
        assert!(!checkpoints.is_due(at(7_206), 76, 76));
    }

    #[test]
    fn a_time_of_history_is_kept() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut compaction = AutoCompaction::new(Retention::Time(Duration::from_secs(100)));
        assert_eq!(compaction.due(at(0), 10, 0), None);
        assert_eq!(compaction.due(at(5), 11, 0), None);
        assert_eq!(compaction.due(at(50), 20, 0), None);
        assert_eq!(compaction.due(at(100), 30, 0), Some(10));
        assert_eq!(compaction.due(at(101), 30, 10), None);
        assert_eq!(compaction.due(at(150), 40, 10), Some(20));
        // Nothing came of it: a follower has no say, and a leader may be refused.
        assert_eq!(compaction.due(at(151), 40, 10), Some(20));
        assert_eq!(compaction.due(at(152), 40, 20), None);
        // No sample was taken for a long time. What was the newest then is old, and what came since
        // may be young.
        assert_eq!(compaction.due(at(1_000), 90, 20), Some(40));
        assert_eq!(compaction.due(at(1_099), 99, 40), None);
        assert_eq!(compaction.due(at(1_100), 99, 40), Some(90));
    }

    /// A sample is of a moment: what is written after it is younger than it, whatever the times of
    /// the turns.
    #[test]
    fn what_is_younger_than_the_time_is_never_compacted() {
        let start = Instant::now();
        let kept = Duration::from_millis(1_000);
        let mut compaction = AutoCompaction::new(Retention::Time(kept));
        let mut compacted = 0;
        // A revision each millisecond, a turn now and then.
        let turns = (0..200_u64).scan(0, |now, turn| {
            *now += [1, 40, 7, 350, 99, 101, 1_200][(turn % 7) as usize];
            Some(*now)
        });
        for now in turns {
            let revision = i64::try_from(now).expect("small");
            if let Some(target) =
                compaction.due(start + Duration::from_millis(now), revision, compacted)
            {
                assert!(target <= revision - 1_000, "at {revision}");
                compacted = target;
            }
        }
        assert!(compacted > 20_000, "{compacted}");
    }

    #[test]
    fn a_number_of_revisions_is_kept_and_compacted_in_steps() {
        let now = Instant::now();
        let mut compaction = AutoCompaction::new(Retention::Revisions(100));
        assert_eq!(compaction.due(now, 105, 0), None);
        assert_eq!(compaction.due(now, 120, 0), Some(20));
        assert_eq!(compaction.due(now, 121, 20), None);
        assert_eq!(
            AutoCompaction::new(Retention::Everything).due(now, 1_000_000, 0),
            None
        );
    }
}
