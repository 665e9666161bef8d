//! Whether a write has the member to itself.
//!
//! Then nobody is kept waiting by a thread that waits for the disk, and the write is spared two
//! wake-ups of other threads, which cost as much as the disk does. With other members, entries go
//! to them while this member's own disk is at work; with other requests, they are served meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Tracks whether a request is the only one on a single-member cluster, in which case its log write
/// can be made inline.
#[derive(Default)]
pub struct LoneWrites {
    /// This member is known to be the only one of its cluster.
    is_only_member: AtomicBool,
    /// The number of requests in flight.
    in_flight: AtomicUsize,
}

/// Counts one request as in flight until it is dropped.
pub struct RequestGuard(Arc<LoneWrites>);

impl LoneWrites {
    /// Counts a request as in flight until the guard is dropped.
    pub fn enter(self: &Arc<Self>) -> RequestGuard {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        RequestGuard(self.clone())
    }

    pub fn set_only_member(&self, is_only_member: bool) {
        self.is_only_member.store(is_only_member, Ordering::Relaxed);
    }

    pub fn is_only_member(&self) -> bool {
        self.is_only_member.load(Ordering::Relaxed)
    }

    /// Returns true if at most one request is in flight on a single-member cluster. Another may
    /// arrive right afterwards.
    pub fn is_alone(&self) -> bool {
        self.is_only_member() && self.in_flight.load(Ordering::Relaxed) <= 1
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_request_of_an_only_member_is_alone() {
        let lone_writes = Arc::new(LoneWrites::default());
        let first = lone_writes.enter();
        assert!(
            !lone_writes.is_alone(),
            "it is not known yet whether there are others"
        );
        lone_writes.set_only_member(true);
        assert!(lone_writes.is_alone());
        let second = lone_writes.enter();
        assert!(!lone_writes.is_alone());
        drop(first);
        assert!(lone_writes.is_alone());
        lone_writes.set_only_member(false);
        assert!(!lone_writes.is_alone());
        drop(second);
    }
}
