//! Makes reads linearizable, by waiting until this member has applied what the leader has
//! committed.

use keelson_grpc::raft as wire;
// The simulation's channel has its methods only through this trait.
#[cfg(test)]
use openraft::async_runtime::watch::WatchReceiver as _;

use super::{Consensus, Leadership, NotServed, QUORUM_CHECK_TIMEOUT, READY_POLL_INTERVAL};
use crate::raft::following::{Claim, ReportedVote};
use crate::raft::types::Peer;
use crate::rejection::Rejection;

impl Consensus {
    /// Returns when a read of this member's state is linearizable.
    pub async fn read_barrier(&self) -> Result<(), Rejection> {
        let passed = tokio::time::timeout(self.timeout(), self.reads.ask());
        passed.await.unwrap_or(Err(Rejection::Timeout))?
    }

    /// Returns true if a quorum confirms the current leader now. Knowing a leader is not enough: an
    /// isolated leader and its last follower believe in it until they hear of another.
    pub async fn has_quorum(&self) -> bool {
        let confirmed = async {
            while self.leader_read_index().await.is_err() {
                tokio::time::sleep(READY_POLL_INTERVAL).await
            }
        };
        let limit = (5 * self.settings.election_timeout).min(QUORUM_CHECK_TIMEOUT);
        self.leadership().leader.is_some() && tokio::time::timeout(limit, confirmed).await.is_ok()
    }

    /// Waits until the state of this member holds everything that was committed before the call.
    pub(super) async fn catch_up(&self) -> Result<(), Rejection> {
        self.machine
            .wait_applied(self.leader_read_index().await?)
            .await;
        Ok(())
    }

    /// Gets the read index from the leader, which may be this member. A read is linearizable once
    /// that index is applied.
    async fn leader_read_index(&self) -> Result<u64, Rejection> {
        let deadline = tokio::time::Instant::now() + self.timeout();
        let mut leadership = self.leadership.subscribe();
        loop {
            leadership.mark_unchanged();
            let leader = match self.own_read_index(None).await {
                Ok(index) => return Ok(index),
                Err(NotServed::Refused(rejection)) => return Err(rejection),
                Err(NotServed::NotLeader(leader)) => leader,
            };
            if tokio::time::Instant::now() >= deadline {
                return Err(Rejection::Timeout);
            }
            if let Some(leader) = leader
                && let Ok(mut client) = self.dialer.client(&leader)
            {
                let (cluster_id, asker) = (self.cluster_id(), self.settings.id);
                let request = wire::ReadIndexRequest {
                    cluster_id,
                    asker,
                    vote: self.following.own_vote(),
                };
                let mut request = tonic::Request::new(request);
                request.set_timeout(2 * self.settings.election_timeout + self.dialer.allowance());
                if let Ok(response) = self
                    .unless_replaced(&leader, client.read_index(request))
                    .await
                {
                    return Ok(response.into_inner().index);
                }
            }
            self.wait_for_leader(&mut leadership).await?;
        }
    }

    /// Computes the read index as the leader: notes the commit index, then waits for a quorum to
    /// confirm this member's leadership. `reported` is the vote of the requesting follower, which
    /// counts towards the quorum.
    async fn own_read_index(&self, reported: Option<ReportedVote>) -> Result<u64, NotServed> {
        let mut leadership = self.leadership.subscribe();
        let Leadership {
            term, is_leader, ..
        } = *leadership.borrow_and_update();
        if !is_leader {
            return Err(NotServed::NotLeader(self.remote_leader()));
        }
        let claim = Claim {
            leader: self.settings.id,
            term,
        };
        // Ask openraft's core, because its metrics lag: a follower may already have applied and
        // served an entry that this member has not applied yet.
        let asked = self.raft.with_raft_state(move |state| {
            let committed = state.cluster_committed().max(state.local_committed());
            // A leader knows the true commit index only after a commit in its own term. Until then
            // it uses the end of its log.
            let index = match committed {
                Some(committed) if committed.leader_id.term >= term => committed.index,
                _ => state.log_ids.last().map_or(0, |last| last.index),
            };
            (index, state.membership_state.effective().clone())
        });
        let (index, membership) = asked
            .await
            .map_err(|_| NotServed::Refused(Rejection::Stopped))?;
        let followed = self
            .following
            .confirmed(claim, membership.membership(), reported);
        let deposed = leadership.wait_for(|now| !now.is_leader || now.term != term);
        let limit =
            tokio::time::sleep(self.settings.election_timeout * 3 / 2 + self.dialer.allowance());
        tokio::select! {
            biased;
            () = followed => Ok(index),
            _ = deposed => Err(NotServed::NotLeader(self.remote_leader())),
            () = limit => Err(NotServed::Refused(Rejection::NoLeader)),
        }
    }

    /// Returns the current leader, or `None` if it is unknown or is this member.
    fn remote_leader(&self) -> Option<Peer> {
        self.leadership()
            .leader
            .filter(|leader| *leader != self.settings.id)
            .and_then(|leader| self.peer(leader))
    }

    /// Serves a follower's request for a read index. Fails with `NotLeader` if this member does not
    /// lead.
    pub(in crate::raft) async fn read_index_for_follower(
        &self,
        reported: Option<ReportedVote>,
    ) -> Result<u64, Rejection> {
        match self.own_read_index(reported).await {
            Ok(index) => Ok(index),
            Err(NotServed::NotLeader(_)) => Err(Rejection::NotLeader),
            Err(NotServed::Refused(rejection)) => Err(rejection),
        }
    }
}
