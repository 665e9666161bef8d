//! Fast failover: how the cluster knows that a silent node has stopped its pods.
//!
//! A [`voter`] of the store gives promises, a node's [`holder`] counts them into a lease, its agent
//! writes each pod's [`binding`] to that lease, and the controller's [`takeover`] replaces the pod
//! when a [`survey`] shows that the lease has expired. These modules are pure: each time is an
//! argument, read from the caller's own clock. docs/internals/fencing.md has the argument and its
//! assumptions.

#![forbid(unsafe_code)]

pub mod binding;
pub mod holder;
pub mod membership;
pub mod polling;
pub mod survey;
pub mod takeover;
#[cfg(test)]
mod tests;
pub mod voter;

use std::time::Duration;

use serde::{Deserialize, Serialize};

// Machines of different releases rely on each other's values: `LEASE` and `WATCHDOG_TIMEOUT` can
// only shrink, and the waits only grow.

/// How long a promise lasts on the node's clock, from when the node asked for it.
pub const LEASE: Duration = Duration::from_secs(20);
/// How long a promise binds its voter. It allows for a node whose clock is 10 % slower, and that
/// takes over a second to kill its pods.
pub const EXPIRY: Duration = Duration::from_secs(24);
/// A machine's watchdog resets it this long after its lease has ended.
pub const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the controller waits for that reset. Some devices count their timeout twice.
pub const RESET_WAIT: Duration = Duration::from_secs(22);

/// On a node whose agent can fence pods: `true`, or [`WITH_WATCHDOG`].
pub const CAPABLE: &str = "keelson.dev/fences-pods";
pub const WITH_WATCHDOG: &str = "watchdog";

/// Names one lease of a node. A lease that has lapsed can be renewed, until it is revoked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseId {
    /// The store's cluster ID, which a restore or a recovery changes.
    pub cluster: u64,
    /// The store's revision at the node's last revocation, or 0.
    pub epoch: i64,
}
