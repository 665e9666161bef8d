//! A leader's process that has ended is replaced at once, not when its lease and an election
//! timeout have passed.
//!
//! When a stream of a leader's entries breaks off, its follower asks the kernel at the leader's
//! address: a connection that is refused says that nobody listens there any more. Silence says
//! nothing (a slow machine, a cut), so timeouts alone decide then. The follower stops honouring the
//! lease of that term, and campaigns by pre-vote. It is one vote of a quorum: the others grant it
//! by their own sight of the leader only (one that has no stream yet checks when another
//! campaigns), and by the same rules of terms and logs as ever. So a follower that is wrong costs
//! nothing, and nobody's safety hangs on this.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::raft::TransferLeaderRequest;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::Consensus;
use crate::raft::types::{Peer, TypeConfig, Vote};

/// How many times the leader's address is probed. An exiting process may close its listener later
/// than its connections.
const PROBES: usize = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// A probe of the leader's port waits this long for the connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// The delay between the campaigns of two followers. They campaign in turn so that they do not
/// split the vote.
const CAMPAIGN_STAGGER: Duration = Duration::from_millis(40);
/// How many times a follower campaigns. Its first campaign may come before the others have noticed
/// the leader's exit, or lose to a longer log.
const MAX_CAMPAIGNS: u32 = 4;

/// Accompanies a replication stream from the leader. When dropped, it reports the stream as broken,
/// unless it was disarmed.
pub struct StreamGuard {
    stream_broken: Arc<Notify>,
    ended: bool,
}

impl StreamGuard {
    pub fn new(stream_broken: Arc<Notify>) -> Self {
        Self {
            stream_broken,
            ended: false,
        }
    }

    /// Marks the stream as having ended normally, so that dropping the guard reports nothing.
    pub fn disarm(&mut self) {
        self.ended = true;
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        if !self.ended {
            self.stream_broken.notify_one();
        }
    }
}

/// Probes the leader whenever a replication stream breaks, and starts an election if the leader's
/// process has exited.
pub(crate) async fn serve(consensus: &Consensus, stream_broken: &Notify) {
    loop {
        stream_broken.notified().await;
        let Some((vote, leader)) = followed_leader(consensus) else {
            continue;
        };
        let Some(peer) = consensus.peer(leader) else {
            continue;
        };
        if !is_gone(&peer).await {
            continue;
        }
        tracing::info!(
            leader = format!("{leader:x}"),
            "the leader's process has ended"
        );
        if let Err(error) = campaign_to_replace(consensus, vote, leader).await {
            tracing::debug!(%error, "this member has stopped");
            return;
        }
    }
}

/// Returns the vote and ID of the elected leader that this member follows, or `None` if it follows
/// none.
fn followed_leader(consensus: &Consensus) -> Option<(Vote, u64)> {
    let metrics = consensus.raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let leader = metrics
        .current_leader
        .filter(|leader| *leader != consensus.id())?;
    metrics.vote.committed.then_some((metrics.vote, leader))
}

/// Returns true if the peer refuses connections in one of a few probes, which means that its
/// process has exited.
async fn is_gone(peer: &Peer) -> bool {
    for attempt in 0..PROBES {
        if attempt > 0 {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
        if refuses_connections(peer).await {
            return true;
        }
    }
    false
}

/// Returns true if this member's vote (`now`) is still for the departed leader, or for itself in an
/// election that it has not won.
fn is_leadership_vacant(now: &Vote, leader: &Vote, own: u64) -> bool {
    now == leader || (!now.committed && now.leader_id.voted_for == own)
}

/// Returns true if a TCP connection is refused at every address of the peer. A timeout does not
/// count.
async fn refuses_connections(peer: &Peer) -> bool {
    let addresses = peer
        .urls
        .iter()
        .filter_map(|url| Some(url.split_once("://")?.1.trim_end_matches('/')));
    let mut any_refused = false;
    for address in addresses {
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                any_refused = true
            }
            _ => return false,
        }
    }
    any_refused
}

/// Stops honouring the departed leader's lease, and campaigns in turn with the other voters until
/// one of them gets this member's vote.
async fn campaign_to_replace(
    consensus: &Consensus,
    vote: Vote,
    leader: u64,
) -> Result<(), Fatal<TypeConfig>> {
    // A leadership transfer from the leader to itself makes openraft ignore that leader's lease.
    let handed = TransferLeaderRequest::new(vote, leader, None);
    // The response is meant for the leader, which is gone.
    let _ = consensus.raft.handle_transfer_leader(handed).await?;
    let mut candidates: Vec<u64> = consensus
        .members()
        .into_iter()
        .filter(|(.., is_learner)| !is_learner)
        .map(|(id, ..)| id)
        .collect();
    candidates.retain(|id| *id != leader && !consensus.is_witness(*id));
    let Some(index) = candidates.iter().position(|id| *id == consensus.id()) else {
        return Ok(());
    };
    let mut pause = CAMPAIGN_STAGGER * index as u32;
    for _ in 0..MAX_CAMPAIGNS {
        tokio::time::sleep(pause).await;
        if !is_leadership_vacant(
            &consensus.raft.server_metrics().borrow_watched().vote,
            &vote,
            consensus.id(),
        ) {
            return Ok(());
        }
        consensus.raft.trigger().elect(true).await?;
        // Each candidate waits for a different time, so that a split vote does not repeat.
        pause = CAMPAIGN_STAGGER * (candidates.len() + index) as u32;
        if !consensus.dialer.allowance().is_zero() {
            // The next campaign would discard a witness's vote that is still on its way.
            pause += consensus.settings.election_timeout;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_port_is_told_from_an_open_one() {
        // On an address that is no connection's source, so that nobody takes the port when it is
        // closed.
        let listener = tokio::net::TcpListener::bind("127.77.7.7:0")
            .await
            .expect("a listener");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let peer = Peer {
            name: "a".to_owned(),
            urls: vec![url.clone()],
        };
        assert!(!refuses_connections(&peer).await, "it is open");
        drop(listener);
        assert!(refuses_connections(&peer).await, "it is closed");
        assert!(
            !refuses_connections(&Peer {
                name: "a".to_owned(),
                urls: Vec::new()
            })
            .await,
            "nothing is known"
        );
    }

    #[test]
    fn a_place_is_open_until_another_is_voted_for() {
        let (leader, own, other) = (Vote::new_committed(3, 1), 2, 3);
        assert!(is_leadership_vacant(&leader, &leader, own));
        assert!(
            is_leadership_vacant(&Vote::new(4, own), &leader, own),
            "the votes may have been split"
        );
        for taken in [
            Vote::new(4, other),
            Vote::new_committed(4, own),
            Vote::new_committed(4, other),
        ] {
            assert!(!is_leadership_vacant(&taken, &leader, own), "{taken}");
        }
    }

    #[tokio::test]
    async fn a_stream_that_has_ended_rings_nobody() {
        let stream_broken = Arc::new(Notify::new());
        let mut line = StreamGuard::new(stream_broken.clone());
        line.disarm();
        drop(line);
        assert!(futures::FutureExt::now_or_never(stream_broken.notified()).is_none());
        drop(StreamGuard::new(stream_broken.clone()));
        assert!(futures::FutureExt::now_or_never(stream_broken.notified()).is_some());
    }
}
