//! A witness is a voter that should not lead, because it is small or far away.
//!
//! To Raft it is a voter like any other, so no guarantee depends on this file. It must be able to
//! lead: when the leader is lost, the witness may be the only one left with all committed entries.
//! So it campaigns late, and hands over as soon as it can.
//!
//! The others know a witness by the scheme of its client URLs. That needs no new stored format, and
//! API servers of every release ignore such URLs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use keelson_grpc::WITNESS_SCHEME;
use openraft::Instant as _;

use super::{Consensus, HANDOVER_TIMEOUT};

/// A witness campaigns after this many election timeouts without a leader. By then the others have
/// tried at least twice.
const CAMPAIGN_DELAY: u32 = 6;
/// How much longer a response may take in a cluster with a witness, where it can queue behind
/// entries on a slow link.
const ALLOWANCE: Duration = Duration::from_secs(2);
/// The newest entries and changes are cached for followers and watches, which a witness hardly ever
/// has.
const CACHE_BYTES: usize = 128 << 10;

/// Another voter, as the leader sees it.
struct Voter {
    id: u64,
    is_witness: bool,
    is_reachable: bool,
    /// The last index that it is known to have stored.
    matched: Option<u64>,
}

/// Picks the voter that will have caught up first.
fn successor(voters: impl IntoIterator<Item = Voter>) -> Option<u64> {
    let candidates = voters
        .into_iter()
        .filter(|voter| !voter.is_witness && voter.is_reachable && voter.matched.is_some());
    candidates
        .max_by_key(|voter| voter.matched)
        .map(|voter| voter.id)
}

impl Consensus {
    pub fn act_as_witness(&self) {
        self.is_witness.store(true, Ordering::Relaxed);
        self.raft.runtime_config().elect(false);
        self.log.limit_tail(CACHE_BYTES);
        self.machine.hub().limit_ring(CACHE_BYTES);
    }

    /// Returns this member's client URLs as the member list is to show them.
    pub fn advertised(&self, urls: Vec<String>) -> Vec<String> {
        let prefix = if self.is_witness(self.id()) {
            WITNESS_SCHEME
        } else {
            ""
        };
        urls.iter().map(|url| format!("{prefix}{url}")).collect()
    }

    pub(super) fn is_witness(&self, id: u64) -> bool {
        if id == self.id() {
            return self.is_witness.load(Ordering::Relaxed);
        }
        let state = self.machine.state();
        state.members.get(&id).is_some_and(|member| {
            member
                .client_urls
                .iter()
                .any(|url| url.starts_with(WITNESS_SCHEME))
        })
    }

    /// Returns true if this member is a witness that has heard from a leader, or has voted, a short
    /// time ago.
    pub(super) async fn defers_campaign(&self) -> bool {
        if !self.is_witness(self.id()) {
            return false;
        }
        let timeout = self.settings.election_timeout;
        let silence = self
            .raft
            .with_raft_state(|state| state.vote_last_modified().map(|heard| heard.elapsed()));
        match tokio::time::timeout(timeout, silence).await {
            Ok(Ok(silence)) => silence.is_some_and(|silence| silence < CAMPAIGN_DELAY * timeout),
            _ => true,
        }
    }

    /// Fits the timeouts to the present members. On a witness that leads, it also makes one attempt
    /// to hand over.
    pub(super) async fn poll_witnesses(&self) {
        let members = self.members();
        let has_witness = members.iter().any(|(id, ..)| self.is_witness(*id));
        self.dialer.set_allowance(if has_witness {
            ALLOWANCE
        } else {
            Duration::ZERO
        });
        if !self.is_witness(self.id()) || !self.leadership().is_leader {
            return;
        }
        let voters = members
            .into_iter()
            .filter(|(.., is_learner)| !is_learner)
            .map(|(id, ..)| Voter {
                id,
                is_witness: self.is_witness(id),
                is_reachable: !self.dialer.is_unreachable(id),
                matched: self.matched(id),
            });
        let Some(successor) = successor(voters) else {
            return;
        };
        let handed = tokio::time::timeout(HANDOVER_TIMEOUT, self.move_leader(successor)).await;
        tracing::info!(
            to = format!("{successor:x}"),
            ?handed,
            "this witness hands the leadership over"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_successor_is_the_reachable_server_with_the_longest_log() {
        let server = |id, matched| Voter {
            id,
            is_witness: false,
            is_reachable: true,
            matched,
        };
        let unfit = || {
            [
                Voter {
                    is_witness: true,
                    ..server(1, Some(9))
                },
                Voter {
                    is_reachable: false,
                    ..server(2, Some(9))
                },
                server(3, None),
            ]
        };
        assert_eq!(successor(unfit()), None);
        assert_eq!(
            successor(
                unfit()
                    .into_iter()
                    .chain([server(4, Some(7)), server(5, Some(3))])
            ),
            Some(4)
        );
    }
}
