//! A member whose disk or database has stalled hands its leadership over, and does not campaign.
//!
//! Heartbeats need neither, so the followers of such a leader would never elect another. The member
//! does not end itself: whether it hangs or its disk is slow can only be told from outside, by the
//! supervisor.

use std::sync::Arc;
use std::time::Duration;

use keelson_process::Backoff;
use keelson_process::liveness::{self, Pending, Work};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Consensus, HANDOVER_TIMEOUT};

/// How long a stall may last before the leader hands over. It doubles with each handover, so that
/// leadership does not circle among members that are all slow.
const STALL_THRESHOLD: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(64));
/// After this long without a handover, the stall threshold returns to its minimum.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(600);
const PING_INTERVAL: Duration = Duration::from_secs(10);

/// Detects that this member has stalled, and then transfers its leadership and keeps it from
/// campaigning.
pub struct Monitor<'a> {
    consensus: &'a Consensus,
    applying: Arc<Work>,
    /// The applied index, while committed entries wait behind it.
    backlog: Option<(u64, Pending)>,
    core: Arc<Work>,
    ping: Option<JoinHandle<()>>,
    last_ping: Instant,
    /// The end of the log at the previous poll, if the member had stalled by then.
    stalled_at: Option<u64>,
    attempts: usize,
    handovers: u32,
    last_handover: Instant,
}

impl<'a> Monitor<'a> {
    pub fn new(consensus: &'a Consensus) -> Self {
        Self {
            consensus,
            applying: Work::new("applying the Raft log"),
            backlog: None,
            core: Work::new("Raft's core"),
            ping: None,
            last_ping: Instant::now(),
            stalled_at: None,
            attempts: 0,
            handovers: 0,
            last_handover: Instant::now(),
        }
    }

    /// Runs one round of the stall checks, and transfers the leadership if this member has stalled.
    pub async fn poll(&mut self) {
        self.track_backlog();
        self.ping_core();
        self.hand_over_if_stalled().await;
    }

    /// Times how long committed entries have been waiting while the applied index stands still.
    fn track_backlog(&mut self) {
        let applied = self.consensus.machine.applied_index();
        let is_behind = self.consensus.committed_index() > applied;
        self.backlog
            .take_if(|(index, _)| *index != applied || !is_behind);
        if is_behind {
            self.backlog
                .get_or_insert_with(|| (applied, self.applying.begin()));
        }
    }

    /// Sends openraft's core a timed no-op, if one is due. A proposal would not do: it may wait for
    /// a quorum, which is no stall.
    fn ping_core(&mut self) {
        if self.last_ping.elapsed() >= PING_INTERVAL
            && self.ping.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let (raft, pending) = (self.consensus.raft.clone(), self.core.begin());
            // An error means that the core has ended, which ends the member.
            let ping = async move { _ = raft.with_raft_state(move |_| drop(pending)).await };
            (self.ping, self.last_ping) = (Some(keelson_process::spawn(ping)), Instant::now());
        }
    }

    async fn hand_over_if_stalled(&mut self) {
        let consensus = self.consensus;
        if self.last_handover.elapsed() > BACKOFF_RESET_AFTER {
            self.handovers = 0;
        }
        // The check wakes other threads. A single member has no successor, so it skips the check
        // and stays idle.
        let stall = if consensus.log.progress().lone_writes.is_only_member() {
            None
        } else {
            liveness::stall()
        };
        let stall =
            stall.filter(|stall| stall.duration >= STALL_THRESHOLD.after(self.handovers + 1));
        let may_campaign = stall.is_none() && !consensus.defers_campaign().await;
        consensus.raft.runtime_config().elect(may_campaign);
        // A stall must show in two polls in a row: a single one may follow a suspension of the
        // whole process.
        let earlier = std::mem::replace(
            &mut self.stalled_at,
            stall.is_some().then(|| consensus.last_log_index()),
        );
        let Some((stall, index)) = stall.zip(earlier) else {
            return;
        };
        let Some(successor) = consensus.successor(index, self.attempts) else {
            return;
        };
        self.attempts += 1;
        let handed = tokio::time::timeout(HANDOVER_TIMEOUT, consensus.move_leader(successor)).await;
        tracing::warn!(%stall, to = format!("{successor:x}"), ?handed, "handing the leadership over");
        if !consensus.leadership().is_leader {
            (self.handovers, self.last_handover) = (self.handovers + 1, Instant::now());
        }
    }
}

impl Consensus {
    /// Picks the voter to hand over to, rotating by `attempt` among the reachable voters that have
    /// stored the log up to `index`.
    ///
    /// Returns `None` unless this member leads and those voters are a quorum without it. Otherwise
    /// their disks are no faster, or they could not elect a leader.
    fn successor(&self, index: u64, attempt: usize) -> Option<u64> {
        let voters: Vec<u64> = self
            .members()
            .iter()
            .filter(|(.., is_learner)| !is_learner)
            .map(|(id, ..)| *id)
            .collect();
        let keeps_up = |id: &u64| {
            *id != self.id() && !self.dialer.is_unreachable(*id) && self.matched(*id) >= Some(index)
        };
        let caught_up: Vec<u64> = voters.iter().copied().filter(keeps_up).collect();
        // A witness would hand the leadership on, possibly back to this member.
        let candidates: Vec<u64> = caught_up
            .iter()
            .copied()
            .filter(|id| !self.is_witness(*id))
            .collect();
        (caught_up.len() > voters.len() / 2 && !candidates.is_empty())
            .then(|| candidates[attempt % candidates.len()])
    }
}
