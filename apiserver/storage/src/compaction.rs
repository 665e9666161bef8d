//! History is kept for a while and then given up: twice in an interval, the store is compacted to
//! where it was one interval ago. Several API servers may do so side by side; the first one's
//! request counts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use keelson_grpc::etcdserverpb::CompactionRequest;
use keelson_grpc::etcdserverpb::kv_client::KvClient;

use super::{Error, Store};

/// Compactions in an interval. With one, a revision could last for two intervals and a little more,
/// which is just longer than Kubernetes' conformance suite waits for a `continue` token to expire.
const STEPS: u32 = 2;

/// A cache that follows the store, and serves revisions in its place.
pub trait History {
    fn revision(&self) -> i64;

    /// Nothing before this revision is to be asked for any more.
    fn give_up(&self, revision: i64);
}

/// Runs for ever; start it aside.
pub async fn run(store: Store, cache: Arc<impl History>, interval: Duration) {
    keelson_process::supervised!("compaction", compact_regularly(&store, &*cache, interval)).await
}

async fn compact_regularly(store: &Store, cache: &impl History, interval: Duration) {
    let mut marks = Marks::default();
    loop {
        if let Some(before) = marks.step(cache.revision()) {
            cache.give_up(before);
            match compact(store, before).await {
                Ok(()) => tracing::debug!(revision = before, "the store is compacted"),
                Err(error) if error.is_compacted() => {}
                Err(error) => {
                    tracing::warn!(%error, revision = before, "the store could not be compacted")
                }
            }
        }
        tokio::time::sleep(interval / STEPS).await;
    }
}

#[derive(Default)]
struct Marks {
    /// The revisions at the steps of the last interval, the oldest first.
    recent: VecDeque<i64>,
    compacted: i64,
}

impl Marks {
    /// Notes the present revision. Returns the one to compact to, if there is something to give up.
    fn step(&mut self, now: i64) -> Option<i64> {
        self.recent.push_back(now);
        let before = if self.recent.len() > STEPS as usize {
            self.recent.pop_front()
        } else {
            None
        };
        // This may be the present revision: a store that is full gets no newer one until its last
        // deletes are compacted.
        self.compacted = before.filter(|before| *before > self.compacted)?;
        Some(self.compacted)
    }
}

async fn compact(store: &Store, revision: i64) -> Result<(), Error> {
    let mut client = KvClient::new(store.endpoints().connect().await?.channel);
    let request = CompactionRequest {
        revision,
        physical: false,
    };
    client
        .compact(request)
        .await
        .map(drop)
        .map_err(|status| Error::from_status(&status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_lasts_an_interval_and_less_than_two() {
        let mut marks = Marks::default();
        let compacted = [0, 10, 20, 30, 40, 40, 40, 40].map(|now| marks.step(now));
        // 11 and 19 come between the second step and the third, and both are gone with the fifth.
        assert_eq!(
            compacted,
            [
                None,
                None,
                None,
                Some(10),
                Some(20),
                Some(30),
                Some(40),
                None
            ]
        );
    }
}
