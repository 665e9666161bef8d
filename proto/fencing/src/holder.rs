//! Derives a node's lease from the voters' promises. Times are on CLOCK_BOOTTIME, which cannot be
//! set and keeps running during a suspend.

use std::collections::BTreeMap;
use std::time::Duration;

use keelson_grpc::promises::{Membership, Promise};
use serde::{Deserialize, Serialize};

use crate::membership::reached;
use crate::{LEASE, LeaseId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Lease {
    pub id: LeaseId,
    pub until: Duration,
}

impl Lease {
    /// Returns true if a pod that is bound to `id` may run.
    pub fn covers(&self, id: LeaseId, now: Duration) -> bool {
        self.held(now) == Some(id)
    }

    pub fn held(&self, now: Duration) -> Option<LeaseId> {
        (now < self.until).then_some(self.id)
    }
}

#[derive(Default)]
pub struct Holder {
    pub lease: Lease,
    /// The latest membership of the store that any voter has reported.
    pub membership: Membership,
    /// When the node asked for each voter's last promise under this membership, by the voter's ID.
    asked_at: BTreeMap<u64, Duration>,
}

impl Holder {
    /// Continues the lease of an earlier process since the same boot.
    pub fn resume(lease: Lease) -> Holder {
        Holder {
            lease,
            ..Holder::default()
        }
    }

    /// Drops the lease if it belongs to a cluster other than this one.
    pub fn follow(&mut self, cluster: u64) {
        if self.lease.id.cluster != cluster {
            *self = Holder::resume(Lease {
                id: LeaseId { cluster, epoch: 0 },
                until: Duration::ZERO,
            });
        }
    }

    /// Adds a promise, and extends the lease if a quorum has promised. The promise counts from the
    /// request, because the response may have been delayed for any time.
    pub fn count(&mut self, promise: Promise, asked_at: Duration) {
        let Some(membership) = promise
            .membership
            .filter(|it| it.cluster_id == self.lease.id.cluster)
        else {
            return;
        };
        // One voter proves a revocation, because it applies only what is committed. Earlier
        // promises cover the new epoch too.
        self.lease.id.epoch = self.lease.id.epoch.max(promise.epoch);
        if membership.index < self.membership.index {
            return;
        }
        if membership != self.membership {
            self.membership = membership;
            self.asked_at.clear();
        }
        self.asked_at.insert(promise.voter, asked_at);
        if let Some(start) = reached(&self.membership, |voter| self.asked_at.get(&voter).copied()) {
            self.lease.until = self.lease.until.max(start + LEASE);
        }
    }
}

/// Whether a machine's watchdog may be fed. It depends on the node's lease alone, and so on no
/// tenant's pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Watchdog {
    /// The node has not held a lease yet, or wants no watchdog. A machine that starts without a
    /// quorum stays disarmed, so it does not reboot again and again.
    #[default]
    Disarmed,
    Armed(LeaseId),
    /// The lease was lost, and the watchdog is no longer fed. This state is final, because the
    /// cluster relies on the reset.
    Starved,
}

impl Watchdog {
    pub fn next(self, is_wanted: bool, held: Option<LeaseId>) -> Watchdog {
        match self {
            Watchdog::Starved => Watchdog::Starved,
            Watchdog::Armed(id) if held != Some(id) => Watchdog::Starved,
            _ => held
                .filter(|_| is_wanted)
                .map_or(Watchdog::Disarmed, Watchdog::Armed),
        }
    }
}
