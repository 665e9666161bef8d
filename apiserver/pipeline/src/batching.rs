//! Lets the heartbeats of many nodes go on together.
//!
//! 5,000 nodes renew 500 Leases a second. One by one, each wakes the store, waits for a sync of its
//! own and wakes every watcher, which costs several times as much as the write. A heartbeat has ten
//! seconds, so it can wait a moment for others.

use std::time::Duration;

use apiserver_cluster::request::Request;
use apiserver_registry::Verb;
use parking_lot::Mutex;
use tokio::time::Instant;

const WINDOW: Duration = Duration::from_millis(25);

pub(super) fn is_node_heartbeat(request: &Request) -> bool {
    matches!(request.verb, Verb::Update | Verb::Patch)
        && request.namespace == "kube-node-lease"
        && (&*request.kind.group, &*request.kind.resource) == ("coordination.k8s.io", "leases")
}

#[derive(Default)]
pub(super) struct Batches {
    /// When the latest batch started, or will start.
    start: Mutex<Option<Instant>>,
}

impl Batches {
    /// Returns when the next batch starts: at once, unless another one has just started.
    pub async fn join(&self) {
        let now = Instant::now();
        let start = {
            let mut latest = self.start.lock();
            let next = latest.map_or(now, |latest| {
                if latest > now {
                    latest
                } else {
                    now.max(latest + WINDOW)
                }
            });
            *latest.insert(next)
        };
        if start > now {
            tokio::time::sleep_until(start).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_frequent_heartbeats_wait() {
        let (batches, begin) = (Batches::default(), Instant::now());
        let starts = [0, 2, 20, 26, 49, 1000].map(async |arrival| {
            tokio::time::sleep(Duration::from_millis(arrival)).await;
            batches.join().await;
            begin.elapsed().as_millis()
        });
        assert_eq!(
            futures::future::join_all(starts).await,
            [0, 25, 25, 50, 50, 1000]
        );
    }
}
