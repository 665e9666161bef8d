//! Whether a leader is followed still: asked of the voters themselves, before reads are served.
//!
//! A voter that has the leader's vote has voted for nobody after it. When a quorum says so after a
//! read was asked for, no other leader had a quorum before; so whatever was committed till then,
//! this leader knows of (Ongaro, "Consensus: bridging theory and practice", section 6.4).
//!
//! openraft asks, too, but infers the time of each acknowledgement from the log index that it names
//! (`InflightAppendQueue`). Here each response belongs to one question, so that a late one cannot
//! confirm a leader that has been replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use keelson_grpc::raft as wire;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::codec::vote_to_wire;
use super::gate::{self, Gate};
use super::log::Log;
use super::network::Dialer;
use super::types::{Membership, Peer};

/// The delay before a voter is queried again, if it did not respond or does not follow this leader.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A member's claim to be the leader of a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub leader: u64,
    pub term: u64,
}

impl Claim {
    /// Returns true if the vote is for this leader in this term.
    fn is_backed_by(self, vote: Option<&wire::Vote>) -> bool {
        vote.is_some_and(|vote| (vote.node, vote.term) == (self.leader, self.term))
    }
}

/// A voter's ID and the vote that it reported.
pub type ReportedVote = (u64, wire::Vote);

/// Another voter, with the gate that batches queries for its vote.
struct Voter {
    peer: Peer,
    vote: Gate<Option<wire::Vote>>,
}

/// Confirms that a quorum still follows this leader, by querying the voters for their current
/// votes.
pub struct Following {
    dialer: Dialer,
    log: Log,
    /// How long a voter may take for its response.
    timeout: Duration,
    voters: Mutex<BTreeMap<u64, Voter>>,
}

/// Returns true if `following` has a majority of every voter set. There are two sets during a
/// membership change.
fn is_quorum(sets: &[BTreeSet<u64>], following: &BTreeSet<u64>) -> bool {
    sets.iter()
        .all(|set| 2 * set.intersection(following).count() > set.len())
}

impl Following {
    pub fn new(dialer: Dialer, log: Log, timeout: Duration) -> Self {
        Self {
            dialer,
            log,
            timeout,
            voters: Mutex::default(),
        }
    }

    /// Returns this member's newest vote. A vote shows here before it is granted to a candidate.
    pub fn own_vote(&self) -> Option<wire::Vote> {
        self.log.vote().as_ref().map(vote_to_wire)
    }

    /// Waits until a quorum has confirmed `claim` since this call began. Without a quorum it never
    /// returns.
    ///
    /// `reported` is a vote that came with the read request. It is recent enough to count without
    /// another query.
    pub async fn confirmed(
        &self,
        claim: Claim,
        membership: &Membership,
        reported: Option<ReportedVote>,
    ) {
        let sets = membership.get_joint_config();
        let mut following = BTreeSet::new();
        if claim.is_backed_by(self.own_vote().as_ref()) {
            following.insert(claim.leader);
        }
        following.extend(
            reported
                .filter(|(_, vote)| claim.is_backed_by(Some(vote)))
                .map(|(voter, _)| voter),
        );
        if is_quorum(sets, &following) {
            return;
        }
        let others: BTreeSet<u64> = membership
            .voter_ids()
            .filter(|voter| !following.contains(voter))
            .collect();
        let others = others.into_iter().filter(|voter| *voter != claim.leader);
        let mut responses: FuturesUnordered<_> = others
            .map(|voter| self.wait_until_follows(claim, voter, membership))
            .collect();
        while let Some(voter) = responses.next().await {
            following.insert(voter);
            if is_quorum(sets, &following) {
                return;
            }
        }
        std::future::pending().await
    }

    /// Queries the voter until its vote backs `claim`, and then returns the voter's ID.
    async fn wait_until_follows(&self, claim: Claim, voter: u64, membership: &Membership) -> u64 {
        loop {
            let asked = self.query_vote(voter, membership);
            if let Some(response) = asked
                && let Ok(vote) = response.await
                && claim.is_backed_by(vote.as_ref())
            {
                return voter;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Queues a query for a voter's current vote. One query to each voter is in flight, and callers
    /// that arrive meanwhile share the next. Returns `None` if the voter is unknown or its queue is
    /// full.
    fn query_vote(
        &self,
        id: u64,
        membership: &Membership,
    ) -> Option<oneshot::Receiver<Option<wire::Vote>>> {
        let peer = membership.get_node(&id)?;
        let mut voters = self.voters.lock();
        if voters.get(&id).is_none_or(|voter| voter.peer != *peer) {
            voters.retain(|id, _| membership.get_node(id).is_some());
            let (vote, waiters) = Gate::new();
            let (dialer, asked, timeout) = (self.dialer.clone(), peer.clone(), self.timeout);
            keelson_process::spawn(gate::serve(waiters, move || {
                vote_of(dialer.clone(), id, asked.clone(), timeout)
            }));
            voters.insert(
                id,
                Voter {
                    peer: peer.clone(),
                    vote,
                },
            );
        }
        voters.get(&id)?.vote.enqueue().ok()
    }
}

/// Fetches a peer's current vote. Returns `None` if the call fails or the peer has not voted.
async fn vote_of(dialer: Dialer, target: u64, peer: Peer, timeout: Duration) -> Option<wire::Vote> {
    let mut request = tonic::Request::new(wire::VoteOfRequest {
        cluster_id: dialer.cluster_id(),
        target,
    });
    request.set_timeout(timeout + dialer.allowance());
    let began = tokio::time::Instant::now();
    let response = dialer.client(&peer).ok()?.vote_of(request).await.ok()?;
    crate::metrics::PEER_ROUND_TRIP.time(&[&crate::metrics::member(target)], began.elapsed());
    response.into_inner().vote
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_a_majority_of_each_set() {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        assert!(is_quorum(&[set(&[1])], &set(&[1])));
        assert!(!is_quorum(&[set(&[1, 2])], &set(&[1])));
        assert!(is_quorum(&[set(&[1, 2, 3])], &set(&[1, 3])));
        assert!(!is_quorum(&[set(&[1, 2, 3, 4])], &set(&[1, 2])));
        // Others do not count.
        assert!(!is_quorum(&[set(&[1, 2, 3])], &set(&[1, 7, 8])));
        let joint = [set(&[1, 2, 3]), set(&[3, 4, 5])];
        assert!(!is_quorum(&joint, &set(&[1, 2, 3])));
        assert!(is_quorum(&joint, &set(&[1, 3, 4])));
    }

    #[test]
    fn a_claim_is_heeded_by_who_has_this_vote() {
        let claim = Claim { leader: 2, term: 7 };
        let vote = |term, node, committed| wire::Vote {
            term,
            node,
            committed,
        };
        assert!(claim.is_backed_by(Some(&vote(7, 2, true))));
        // It has voted, and not heard yet that the others have, too.
        assert!(claim.is_backed_by(Some(&vote(7, 2, false))));
        for other in [vote(7, 1, false), vote(8, 2, false), vote(6, 2, true)] {
            assert!(!claim.is_backed_by(Some(&other)));
        }
        assert!(!claim.is_backed_by(None));
    }
}
