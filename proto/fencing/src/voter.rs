//! A voter's memory of its promises. It needs no disk: after a restart, the voter assumes that it
//! has just given every node a promise.

use std::collections::HashMap;
use std::time::Duration;

use keelson_grpc::promises::{Membership, Promise, Silence, Statement};

use crate::EXPIRY;

/// A voter's view of Raft. It has applied all that was committed before it started.
pub struct Position {
    pub voter: u64,
    /// The last membership in the voter's log, committed or not.
    pub membership: Membership,
    pub applied_index: u64,
}

#[derive(Default)]
pub struct Ledger {
    /// The index of the membership, and when the voter first acted under it.
    steady: Option<(u64, Duration)>,
    nodes: HashMap<String, LastPromise>,
}

#[derive(Clone, Copy, Default)]
struct LastPromise {
    epoch: i64,
    at: Duration,
    /// The time of the last promise in an earlier epoch.
    earlier_at: Duration,
}

impl LastPromise {
    fn before(self, epoch: i64) -> Duration {
        if self.epoch < epoch {
            self.at
        } else {
            self.earlier_at
        }
    }
}

impl Ledger {
    /// Returns since when the voter has had this membership, or `None` until it has applied the
    /// membership. Until then it may not know of a revocation that the earlier voters have acted
    /// on.
    fn steady_since(&mut self, position: &Position, now: Duration) -> Option<Duration> {
        let index = position.membership.index;
        if position.applied_index < index {
            return None;
        }
        self.steady.take_if(|(known, _)| *known != index);
        Some(self.steady.get_or_insert((index, now)).1)
    }

    /// Gives a node a promise, and remembers the time. `epoch` is the node's epoch in the voter's
    /// applied state.
    pub fn promise(
        &mut self,
        position: Position,
        node: &str,
        epoch: i64,
        now: Duration,
    ) -> Option<Promise> {
        self.steady_since(&position, now)?;
        if !self.nodes.contains_key(node) {
            self.nodes.retain(|_, last| now < last.at + EXPIRY);
        }
        let last = self.nodes.entry(node.to_owned()).or_default();
        *last = LastPromise {
            epoch,
            at: now,
            earlier_at: last.before(epoch),
        };
        Some(Promise {
            voter: position.voter,
            membership: Some(position.membership),
            epoch,
        })
    }

    /// States for how long these nodes, each with its epoch, have had no promise.
    pub fn state(
        &mut self,
        position: Position,
        nodes: impl Iterator<Item = (String, i64)>,
        now: Duration,
    ) -> Option<Statement> {
        // A quorum of the previous membership, without this voter, may have promised until the
        // change.
        let steady_since = self.steady_since(&position, now)?;
        let millis_since =
            |time: Duration| now.saturating_sub(time.max(steady_since)).as_millis() as u64;
        let nodes = nodes.map(|(node, epoch)| {
            let last = self.nodes.get(&node).copied().unwrap_or_default();
            (
                node,
                Silence {
                    epoch,
                    millis: millis_since(last.at),
                    earlier_millis: millis_since(last.before(epoch)),
                },
            )
        });
        Some(Statement {
            voter: position.voter,
            membership: Some(position.membership),
            steady_millis: millis_since(steady_since),
            nodes: nodes.collect(),
        })
    }
}
