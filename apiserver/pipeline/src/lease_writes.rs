//! This server's own writes to the Leases that guards name.
//!
//! A guarded write commits only at the Lease's newest revision. If it set out while a renewal is
//! under way, or before the cache shows one, it would fail and be sent again. On a slow machine that
//! is most of the time, and the repetitions make it slower still.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The controllers and the scheduler have one each. Forgetting a Lease only costs a repetition.
const MAX_LEASES: usize = 64;

/// A Lease's JSON as it is stored at a revision.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Version {
    pub revision: i64,
    pub json: Bytes,
}

#[derive(Default)]
struct State {
    under_way: usize,
    last: Option<Version>,
}

/// The Leases that are followed, by their keys in the store.
#[derive(Default)]
pub struct LeaseWrites(Mutex<HashMap<String, watch::Sender<State>>>);

/// A write to a Lease. It is under way until this is dropped.
pub(super) struct LeaseWrite(watch::Sender<State>);

impl LeaseWrites {
    /// Returns `None` if no guard has named this key.
    pub(super) fn begin(&self, key: &str) -> Option<LeaseWrite> {
        let state = self.0.lock().get(key)?.clone();
        state.send_modify(|state| state.under_way += 1);
        Some(LeaseWrite(state))
    }

    /// Waits until no write to the Lease is under way, and returns the last one that has committed.
    /// The Lease is followed from now on.
    pub(super) async fn settled(&self, key: &str) -> Option<Version> {
        let mut state = {
            let mut leases = self.0.lock();
            if let Some(state) = leases.get(key) {
                state.subscribe()
            } else {
                if leases.len() == MAX_LEASES {
                    leases.clear();
                }
                leases.entry(key.to_owned()).or_default().subscribe()
            }
        };
        let state = state.wait_for(|state| state.under_way == 0).await.ok()?;
        state.last.clone()
    }
}

impl LeaseWrite {
    pub(super) fn committed(&self, version: Version) {
        self.0.send_modify(|state| state.last = Some(version));
    }
}

impl Drop for LeaseWrite {
    fn drop(&mut self) {
        self.0.send_modify(|state| state.under_way -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_guard_waits_for_the_renewal_under_way_and_gets_its_revision() {
        let writes = LeaseWrites::default();
        assert!(writes.begin("boss").is_none());
        assert_eq!(writes.settled("boss").await, None);

        let renewal = writes.begin("boss").expect("it is followed");
        let mut waiting = pin!(writes.settled("boss"));
        assert!(poll!(&mut waiting).is_pending());
        assert_eq!(writes.settled("other").await, None);
        let version = Version {
            revision: 7,
            json: "{}".into(),
        };
        renewal.committed(version.clone());
        drop(renewal);
        assert_eq!(waiting.await, Some(version.clone()));

        // A renewal that fails, or whose client has left, holds nobody up.
        drop(writes.begin("boss"));
        assert_eq!(writes.settled("boss").await, Some(version));
    }

    #[tokio::test]
    async fn the_number_of_leases_is_bounded() {
        let writes = LeaseWrites::default();
        for number in 0..3 * MAX_LEASES {
            writes.settled(&number.to_string()).await;
            assert!(writes.0.lock().len() <= MAX_LEASES);
        }
    }
}
