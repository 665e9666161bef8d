//! A member whose disk or database has stalled hands its leadership over, and does not campaign.
//!
//! Heartbeats need neither, so the followers of such a leader would never elect another. The member does not end itself: whether it
//! hangs or its disk is slow can only be told from outside, by the supervisor.

use std::time::Duration;

use keelson_process::liveness::{self, Pending, Work};
use keelson_process::{Backoff, next_poll};
use tokio::time::Instant;

use super::{Consensus, FAILURE_POLL, HAND_ON};

/// The stall at which a leader hands over. It doubles each time, so that leadership does not circle among members that are all slow.
const TOLERATED: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(64));
/// After so long without a handover, the back-off starts over.
const STEADY: Duration = Duration::from_secs(600);
const CORE_PING: Duration = Duration::from_secs(16);

impl Consensus {
    /// Never returns. It belongs on the main thread: a worker that blocks can take a task with it.
    pub async fn heed_stalls(&self) {
        tokio::join!(self.hand_over_when_stalled(), self.ping_core());
    }

    /// A proposal may wait for a quorum, which is no stall. This request waits only for openraft's own task.
    async fn ping_core(&self) {
        let core = Work::new("Raft's core");
        loop {
            next_poll(CORE_PING).await;
            let _pending = core.begin();
            // A core that has ended is a failure, which ends the member.
            let _ = self.raft.with_raft_state(|_| ()).await;
        }
    }

    async fn hand_over_when_stalled(&self) {
        let applying = Work::new("applying the Raft log");
        let mut backlog: Option<(u64, Pending)> = None;
        let (mut handovers, mut last_handover, mut attempts) = (0, Instant::now(), 0);
        // The end of the log at the previous poll, if the member had stalled by then.
        let mut stalled_at = None;
        loop {
            next_poll(FAILURE_POLL).await;
            let applied = self.machine.applied_index();
            let is_behind = self.committed_index() > applied;
            backlog.take_if(|(index, _)| *index != applied || !is_behind);
            if is_behind {
                backlog.get_or_insert_with(|| (applied, applying.begin()));
            }
            if last_handover.elapsed() > STEADY {
                handovers = 0;
            }
            let stall = liveness::stall().filter(|stall| stall.duration >= TOLERATED.after(handovers + 1));
            self.raft.runtime_config().elect(stall.is_none());
            // One poll alone may have come right after a suspension of the whole process.
            let earlier = std::mem::replace(&mut stalled_at, stall.is_some().then(|| self.last_log_index()));
            let Some((stall, index)) = stall.zip(earlier) else { continue };
            let Some(successor) = self.successor(index, attempts) else { continue };
            attempts += 1;
            let handed = tokio::time::timeout(HAND_ON, self.move_leader(successor)).await;
            tracing::warn!(%stall, to = format!("{successor:x}"), ?handed, "handing the leadership over");
            if !self.leadership().is_leader {
                (handovers, last_handover) = (handovers + 1, Instant::now());
            }
        }
    }

    /// None unless this member leads, and the voters that have stored its log up to `index` are a quorum without it. Otherwise
    /// their disks are no quicker, or they could not elect anybody.
    fn successor(&self, index: u64, attempt: usize) -> Option<u64> {
        let voters: Vec<u64> = self.members().iter().filter(|(.., is_learner)| !is_learner).map(|it| it.0).collect();
        let keeps_up =
            |id: &u64| *id != self.id() && !self.dialer.is_unreachable(*id) && self.matched(*id) >= Some(index);
        let able: Vec<u64> = voters.iter().copied().filter(keeps_up).collect();
        (able.len() > voters.len() / 2).then(|| able[attempt % able.len()])
    }
}
