//! Leases: how long each has left.
//!
//! That a lease exists is replicated; its time runs on the leader alone. A new leader gives every
//! lease its whole time again, so a change of leader never cuts one short, and time runs on the
//! monotonic clock, so the wall clock may jump.
//!
//! A revocation names an id and no grant. So of two leases under one id, the second granted within
//! the milliseconds in which the first one's end goes through the log, the second is ended too, as
//! in etcd.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use keelson_grpc::etcdserverpb::LeaseRevokeRequest;
use keelson_grpc::raft as wire;
use keelson_grpc::raft::raft_client::RaftClient;
use keelson_process::BoxError;
use keelson_process::supervision::Actor;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Consensus, PeerChannel};
use crate::mvcc::Lease;
use crate::rejection::Rejection;

/// Limits the revocations in one tick, because many leases may expire at once. The resulting rate
/// is etcd's.
const MAX_REVOCATIONS_PER_TICK: usize = 500;
/// The longest TTL of a lease, in seconds. It is about 285 years, as in etcd.
pub const MAX_TTL: i64 = 9_000_000_000;

/// Renews leases and reports their remaining time. A follower forwards both to the leader, which
/// keeps the deadlines.
#[derive(Clone)]
pub struct Leases {
    consensus: Arc<Consensus>,
    deadlines: Arc<Mutex<Deadlines>>,
}

/// The expiry time of each lease, as the leader tracks it. It does no I/O.
#[derive(Default)]
pub struct Deadlines {
    /// The term in which these deadlines were set.
    term: Option<u64>,
    known: OrdMap<i64, Lease>,
    by_lease: HashMap<i64, Instant>,
    queue: BTreeSet<(Instant, i64)>,
}

impl Deadlines {
    /// Adds deadlines for new leases and drops those of revoked ones. In a new term, every lease
    /// gets its full TTL again.
    pub fn update(&mut self, term: u64, leases: &OrdMap<i64, Lease>, now: Instant) {
        if self.term != Some(term) {
            *self = Self {
                term: Some(term),
                ..Self::default()
            };
        }
        if self.known.ptr_eq(leases) {
            return;
        }
        // The diff skips what the two maps share, so its cost depends on the changes and not on the
        // number of leases.
        let known = std::mem::replace(&mut self.known, leases.clone());
        for difference in known.diff(leases) {
            match difference {
                DiffItem::Add(id, lease) => self.set(*id, now + ttl_duration(lease.ttl)),
                DiffItem::Remove(id, _) => self.forget(*id),
                // The lease was revoked, and its ID granted again, between two polls.
                DiffItem::Update {
                    old: (_, old),
                    new: (id, new),
                } if old.granted != new.granted => {
                    self.set(*id, now + ttl_duration(new.ttl));
                }
                DiffItem::Update { .. } => {}
            }
        }
    }

    /// Restarts a lease's TTL. Returns false if the lease is unknown, or has expired and is about
    /// to be revoked.
    pub fn renew(&mut self, id: i64, ttl: i64, now: Instant) -> bool {
        let is_alive = self
            .by_lease
            .get(&id)
            .is_some_and(|deadline| *deadline > now);
        if is_alive {
            self.set(id, now + ttl_duration(ttl));
        }
        is_alive
    }

    fn set(&mut self, id: i64, deadline: Instant) {
        self.forget(id);
        self.by_lease.insert(id, deadline);
        self.queue.insert((deadline, id));
    }

    fn forget(&mut self, id: i64) {
        if let Some(deadline) = self.by_lease.remove(&id) {
            self.queue.remove(&(deadline, id));
        }
    }

    /// Returns the IDs of up to `limit` expired leases, the earliest first.
    pub fn expired(&self, now: Instant, limit: usize) -> Vec<i64> {
        self.queue
            .iter()
            .take_while(|(deadline, _)| *deadline <= now)
            .take(limit)
            .map(|(_, id)| *id)
            .collect()
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

fn ttl_duration(ttl: i64) -> Duration {
    Duration::from_secs(ttl.clamp(0, MAX_TTL) as u64)
}

impl Leases {
    pub fn new(consensus: Arc<Consensus>) -> Self {
        Self {
            consensus,
            deadlines: Arc::default(),
        }
    }

    /// Returns the shortest TTL that is granted, in seconds. As in etcd, it is longer than an
    /// election takes.
    pub fn min_ttl(&self) -> i64 {
        (self.consensus.settings().election_timeout * 3 / 2)
            .as_secs_f64()
            .ceil() as i64
    }

    /// Restarts a lease's TTL and returns it in seconds, or 0 if there is no such lease. A follower
    /// forwards the request to the leader.
    pub async fn renew(&self, id: i64) -> Result<i64, Rejection> {
        if self.consensus.leadership().is_leader {
            return self.renew_here(id).await;
        }
        let request = wire::RenewLeaseRequest {
            cluster_id: self.consensus.cluster_id(),
            id,
        };
        let response = self
            .leader_client()?
            .renew_lease(request)
            .await
            .map_err(|_| Rejection::LeaderChanged)?;
        Ok(response.into_inner().ttl)
    }

    /// Renews a lease on the leader and returns its TTL. For an expired lease it waits for the
    /// revocation, as etcd does, and returns 0.
    pub async fn renew_here(&self, id: i64) -> Result<i64, Rejection> {
        // A leader that was deposed without knowing it must not report a lease as alive, either to
        // its own client or to a follower's.
        self.consensus.read_barrier().await?;
        let machine = self.consensus.machine();
        loop {
            let leadership = self.consensus.leadership();
            if !leadership.is_leader {
                return Err(Rejection::NotLeader);
            }
            let state = machine.state();
            let Some(lease) = state.leases.get(&id) else {
                return Ok(0);
            };
            {
                let (mut deadlines, now) = (self.deadlines.lock(), Instant::now());
                deadlines.update(leadership.term, &state.leases, now);
                if deadlines.renew(id, lease.ttl, now) {
                    return Ok(lease.ttl);
                }
            }
            let expired = machine.wait_applied(state.applied_index() + 1);
            tokio::time::timeout(self.consensus.timeout(), expired)
                .await
                .map_err(|_| Rejection::Timeout)?;
        }
    }

    /// Returns a lease's remaining and granted seconds, or `(-1, 0)` if there is no such lease. A
    /// follower asks the leader.
    pub async fn remaining(&self, id: i64) -> Result<(i64, i64), Rejection> {
        if self.consensus.leadership().is_leader {
            return self.remaining_here(id);
        }
        let request = wire::RemainingLeaseRequest {
            cluster_id: self.consensus.cluster_id(),
            id,
        };
        let response = self
            .leader_client()?
            .remaining_lease(request)
            .await
            .map_err(|_| Rejection::LeaderChanged)?;
        let response = response.into_inner();
        Ok((response.ttl, response.granted_ttl))
    }

    /// Returns a lease's remaining and granted seconds like [`Self::remaining`], but fails if this
    /// member does not lead.
    pub fn remaining_here(&self, id: i64) -> Result<(i64, i64), Rejection> {
        let leadership = self.consensus.leadership();
        if !leadership.is_leader {
            return Err(Rejection::NotLeader);
        }
        let state = self.consensus.machine().state();
        let Some(lease) = state.leases.get(&id) else {
            return Ok((-1, 0));
        };
        let now = Instant::now();
        let mut deadlines = self.deadlines.lock();
        deadlines.update(leadership.term, &state.leases, now);
        let left = deadlines
            .by_lease
            .get(&id)
            .map_or(ttl_duration(lease.ttl), |deadline| {
                deadline.duration_since(now)
            });
        Ok((left.as_secs_f64().ceil() as i64, lease.ttl))
    }

    fn leader_client(&self) -> Result<RaftClient<PeerChannel>, Rejection> {
        let leader = self
            .consensus
            .leadership()
            .leader
            .ok_or(Rejection::NoLeader)?;
        let peer = self.consensus.peer(leader).ok_or(Rejection::NoLeader)?;
        self.consensus
            .dialer()
            .client(&peer)
            .map_err(|_| Rejection::NoLeader)
    }
}

/// The actor that revokes expired leases while this member leads. Each message is a timer tick.
pub struct Expirer {
    leases: Leases,
}

impl Expirer {
    pub fn new(leases: Leases) -> Self {
        Self { leases }
    }
}

impl Actor for Expirer {
    type Message = ();

    async fn handle(&mut self, (): ()) -> Result<(), BoxError> {
        let consensus = &self.leases.consensus;
        let leadership = consensus.leadership();
        let expired = {
            let mut deadlines = self.leases.deadlines.lock();
            if !leadership.is_leader {
                deadlines.clear();
                return Ok(());
            }
            deadlines.update(
                leadership.term,
                &consensus.machine().state().leases,
                Instant::now(),
            );
            deadlines.expired(Instant::now(), MAX_REVOCATIONS_PER_TICK)
        };
        let revoked = expired.into_iter().map(|id| {
            let revoke = wire::command::Change::LeaseRevoke(LeaseRevokeRequest { id });
            // A new leader restarts every TTL, so this revocation is valid only in the current
            // term.
            consensus.propose_as_leader(
                leadership.term,
                wire::Command {
                    change: Some(revoke),
                },
            )
        });
        for outcome in futures::future::join_all(revoked).await {
            if let Err(rejection) = outcome {
                // The next tick tries again, here or on the next leader.
                tracing::debug!(error = %rejection, "cannot revoke an expired lease");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_gives_each_lease_its_whole_time() {
        let start = Instant::now();
        let leases = OrdMap::from_iter([(
            7,
            Lease {
                ttl: 10,
                ..Lease::default()
            },
        )]);
        let mut deadlines = Deadlines::default();
        deadlines.update(1, &leases, start);
        let later = start + Duration::from_secs(9);
        assert!(deadlines.expired(later, 10).is_empty());
        assert_eq!(deadlines.expired(start + Duration::from_secs(10), 10), [7]);
        deadlines.update(2, &leases, later);
        assert!(
            deadlines
                .expired(start + Duration::from_secs(18), 10)
                .is_empty()
        );
        assert_eq!(deadlines.expired(start + Duration::from_secs(19), 10), [7]);
    }

    #[test]
    fn a_change_among_very_many_leases_costs_what_changed() {
        let now = Instant::now();
        let mut leases: OrdMap<i64, Lease> = (0..100_000)
            .map(|id| {
                (
                    id,
                    Lease {
                        ttl: 10,
                        ..Lease::default()
                    },
                )
            })
            .collect();
        let mut deadlines = Deadlines::default();
        // Were each of these a walk over all, they would take minutes.
        for id in 0..5_000 {
            leases.insert(
                100_000 + id,
                Lease {
                    ttl: 5,
                    ..Lease::default()
                },
            );
            deadlines.update(1, &leases, now);
            leases.remove(&id);
            deadlines.update(1, &leases, now);
        }
        assert_eq!(deadlines.by_lease.len(), 100_000);
        assert_eq!(
            deadlines
                .expired(now + Duration::from_secs(9), usize::MAX)
                .len(),
            5_000
        );
    }

    #[test]
    fn renewed_leases_last_and_revoked_ones_are_forgotten() {
        let start = Instant::now();
        let leases = OrdMap::from_iter([
            (
                1,
                Lease {
                    ttl: 5,
                    ..Lease::default()
                },
            ),
            (2, Lease::default()),
        ]);
        let mut deadlines = Deadlines::default();
        deadlines.update(1, &leases, start);
        assert!(deadlines.renew(1, 50, start));
        assert_eq!(deadlines.expired(start + Duration::from_secs(6), 10), [2]);
        deadlines.update(1, &leases.without(&2), start);
        assert!(
            deadlines
                .expired(start + Duration::from_secs(6), 10)
                .is_empty()
        );
    }

    #[test]
    fn a_lease_whose_time_is_up_cannot_be_renewed() {
        let start = Instant::now();
        let leases = OrdMap::from_iter([(
            1,
            Lease {
                ttl: 5,
                ..Lease::default()
            },
        )]);
        let mut deadlines = Deadlines::default();
        deadlines.update(1, &leases, start);
        let up = start + Duration::from_secs(5);
        assert_eq!(deadlines.expired(up, 10), [1]);
        // Its end may be on its way through the log by now.
        assert!(!deadlines.renew(1, 5, up));
        assert_eq!(deadlines.expired(up, 10), [1]);
    }

    #[test]
    fn an_id_that_is_granted_anew_has_its_whole_time() {
        let start = Instant::now();
        let granted = |granted| {
            OrdMap::from_iter([(
                1,
                Lease {
                    ttl: 5,
                    granted,
                    ..Lease::default()
                },
            )])
        };
        let mut deadlines = Deadlines::default();
        deadlines.update(1, &granted(10), start);
        // The first one ended between two polls.
        let later = start + Duration::from_secs(4);
        deadlines.update(1, &granted(11), later);
        assert!(
            deadlines
                .expired(start + Duration::from_secs(8), 10)
                .is_empty()
        );
        assert_eq!(deadlines.expired(start + Duration::from_secs(9), 10), [1]);
    }
}
