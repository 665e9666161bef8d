//! A member whose disk or database has stalled hands its leadership over, and does not campaign.
//!
//! Heartbeats need neither, so the followers of such a leader would never elect another. The member does not end itself: whether it
//! hangs or its disk is slow can only be told from outside, by the supervisor.

use std::sync::Arc;
use std::time::Duration;

use keelson_process::Backoff;
use keelson_process::liveness::{self, Pending, Work};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Consensus, HAND_ON};

/// The stall at which a leader hands over. It doubles each time, so that leadership does not circle among members that are all slow.
const TOLERATED: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(64));
/// After so long without a handover, the back-off starts over.
const STEADY: Duration = Duration::from_secs(600);
const BETWEEN_PINGS: Duration = Duration::from_secs(10);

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

    pub async fn poll(&mut self) {
        self.follow_backlog();
        self.ping_core();
        self.hand_over_if_stalled().await;
    }

    fn follow_backlog(&mut self) {
        let applied = self.consensus.machine.applied_index();
        let is_behind = self.consensus.committed_index() > applied;
        self.backlog.take_if(|(index, _)| *index != applied || !is_behind);
        if is_behind {
            self.backlog.get_or_insert_with(|| (applied, self.applying.begin()));
        }
    }

    /// A proposal may wait for a quorum, which is no stall. This request waits only for openraft's own task.
    fn ping_core(&mut self) {
        if self.last_ping.elapsed() >= BETWEEN_PINGS && self.ping.as_ref().is_none_or(JoinHandle::is_finished) {
            let (raft, pending) = (self.consensus.raft.clone(), self.core.begin());
            // An error means that the core has ended, which ends the member.
            let ping = async move { _ = raft.with_raft_state(move |_| drop(pending)).await };
            (self.ping, self.last_ping) = (Some(tokio::spawn(ping)), Instant::now());
        }
    }

    async fn hand_over_if_stalled(&mut self) {
        let consensus = self.consensus;
        if self.last_handover.elapsed() > STEADY {
            self.handovers = 0;
        }
        // Asking wakes other threads, which an idle member that has nobody to hand over to is spared.
        let stall = if consensus.log.progress().lone_writes.is_only_member() { None } else { liveness::stall() };
        let stall = stall.filter(|stall| stall.duration >= TOLERATED.after(self.handovers + 1));
        consensus.raft.runtime_config().elect(stall.is_none());
        // One poll alone may have come right after a suspension of the whole process.
        let earlier = std::mem::replace(&mut self.stalled_at, stall.is_some().then(|| consensus.last_log_index()));
        let Some((stall, index)) = stall.zip(earlier) else { return };
        let Some(successor) = consensus.successor(index, self.attempts) else { return };
        self.attempts += 1;
        let handed = tokio::time::timeout(HAND_ON, consensus.move_leader(successor)).await;
        tracing::warn!(%stall, to = format!("{successor:x}"), ?handed, "handing the leadership over");
        if !consensus.leadership().is_leader {
            (self.handovers, self.last_handover) = (self.handovers + 1, Instant::now());
        }
    }
}

impl Consensus {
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
