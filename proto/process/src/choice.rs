//! Which of several equal servers a client speaks with.
//!
//! A server that has died refuses connections, and whoever meets that [passes on](Choice::pass_on).
//! One that hangs, or is cut off, says nothing. No time-out tells that from a cluster that is slow
//! as a whole, so a server is left for its silence only when another one responds to the same probe
//! and it still does not ([`Choice::look`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The other servers are probed once the current one has not responded for this long.
const PROBE_OTHERS_AFTER: Duration = Duration::from_millis(500);
/// The current server may respond this much later than another one, because after an election all
/// respond at about the same time.
const TOLERATED_LAG: Duration = Duration::from_millis(250);
/// The same after a failover. The client opens all its watches anew at the new server, so that one
/// is slow while the one that it has left is idle. On a busy machine the client would otherwise
/// move back and forth, and abandon every request.
const TOLERATED_LAG_UNTIL_SETTLED: Duration = Duration::from_secs(3);
/// The new server has settled once it has passed this many consecutive probes without delay.
const PROBES_TO_SETTLE: u32 = 10;
/// A round of probes ends without a failover if no other server responds within this time.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// After a failover, requests to the previous server get this long to finish.
const DRAIN_TIME: Duration = Duration::from_millis(200);
/// The client returns to the first server once that has passed this many consecutive probes.
const PROBES_TO_FAIL_BACK: u32 = 10;

/// A health probe. It takes a server's URL, and resolves to true if that server works.
pub type Question<'a> = dyn Fn(Arc<str>) -> BoxFuture<'a, bool> + Send + Sync + 'a;

/// A list of server URLs, the nearest first, together with the server that the client currently
/// uses.
pub struct Choice {
    /// The list is never empty.
    all: Mutex<Vec<Arc<str>>>,
    current: watch::Sender<Arc<str>>,
    responses_of_first: AtomicU32,
    probes_until_settled: AtomicU32,
}

impl Choice {
    /// Starts with the first URL as the current server. Returns `None` if there are no URLs.
    pub fn new(urls: &[String]) -> Option<Choice> {
        let current = watch::Sender::new(urls.first()?.as_str().into());
        let choice = Choice {
            all: Mutex::default(),
            current,
            responses_of_first: AtomicU32::new(0),
            probes_until_settled: AtomicU32::new(0),
        };
        choice.replace(urls);
        Some(choice)
    }

    /// Replaces the list of servers, unless the new one is empty. The current server stays in use
    /// if it is still listed.
    pub fn replace(&self, urls: &[String]) {
        let Some(first) = urls.first() else { return };
        let mut all = self.all.lock();
        all.clear();
        for url in urls.iter().map(|url| Arc::from(url.as_str())) {
            if !all.contains(&url) {
                all.push(url);
            }
        }
        if !all.contains(&self.current()) {
            self.current.send_replace(first.as_str().into());
        }
    }

    /// Returns the URLs of all servers, the nearest first.
    pub fn all(&self) -> Vec<Arc<str>> {
        self.all.lock().clone()
    }

    /// Returns the URL of the nearest server, which is the preferred one.
    pub fn first(&self) -> Arc<str> {
        self.all.lock()[0].clone()
    }

    /// Returns the URL of the server in use.
    pub fn current(&self) -> Arc<str> {
        self.current.borrow().clone()
    }

    /// Fails over from `failed` to the next server in the list. If several callers report the same
    /// failure, only the first has an effect.
    pub fn pass_on(&self, failed: &str) {
        let all = self.all();
        let next = all
            .iter()
            .position(|url| **url == *failed)
            .map_or(0, |index| (index + 1) % all.len());
        self.change(failed, &all[next]);
    }

    /// Makes `to` the current server, but only if `from` is still the current one.
    pub fn change(&self, from: &str, to: &Arc<str>) {
        self.current.send_if_modified(|current| {
            let changes = **current == *from && current != to;
            if changes {
                *current = to.clone();
            }
            changes
        });
    }

    /// Resolves shortly after the client has failed over from `url`, when requests to that server
    /// should be abandoned.
    pub async fn left(&self, url: &str) {
        let mut changes = self.current.subscribe();
        loop {
            // The sender is `self`, so it does not go away.
            let _ = changes.wait_for(|current| **current != *url).await;
            sleep(DRAIN_TIME).await;
            if *self.current() != *url {
                return;
            }
        }
    }

    /// Runs one round of probes: fails over if the current server hangs, and returns to the first
    /// server once that is healthy again. Call it periodically.
    pub async fn look(&self, responds: &Question<'_>) {
        let (current, first) = (self.current(), self.first());
        if let Some(other) = self.find_failover_target(&current, responds).await {
            tracing::warn!(
                from = &*current,
                to = &*other,
                "a server does not respond, failing over to another"
            );
            self.change(&current, &other);
        } else if current == first
            || timeout(PROBE_OTHERS_AFTER, responds(first.clone())).await != Ok(true)
        {
            self.responses_of_first.store(0, Ordering::Relaxed);
        } else if self.responses_of_first.fetch_add(1, Ordering::Relaxed) + 1 >= PROBES_TO_FAIL_BACK
        {
            tracing::info!(to = &*first, "going back to the nearest server");
            self.responses_of_first.store(0, Ordering::Relaxed);
            self.change(&current, &first);
        }
    }

    /// Returns another server that passes the probe while the current one does not, if there is
    /// one.
    async fn find_failover_target(
        &self,
        current: &Arc<str>,
        responds: &Question<'_>,
    ) -> Option<Arc<str>> {
        let (begun, unsettled) = (
            Instant::now(),
            self.probes_until_settled.load(Ordering::Relaxed),
        );
        let lag = match unsettled {
            0 => TOLERATED_LAG,
            _ => TOLERATED_LAG_UNTIL_SETTLED,
        };
        let response_of = |url: Arc<str>| async move {
            if responds(url.clone()).await {
                url
            } else {
                std::future::pending().await
            }
        };
        let own = async {
            if !responds(current.clone()).await {
                // The server may be just starting, so it is probed again together with the others.
                sleep(PROBE_OTHERS_AFTER).await;
                response_of(current.clone()).await;
            }
        };
        let other = async {
            sleep(PROBE_OTHERS_AFTER).await;
            let mut others = FuturesUnordered::new();
            for url in self.all() {
                if url != *current {
                    others.push(response_of(url));
                }
            }
            let other = timeout(ROUND_TIMEOUT, others.next()).await.ok()??;
            sleep(lag).await;
            Some(other)
        };
        let target = tokio::select! {
            biased;
            () = own => None,
            other = other => other,
        };
        let is_still_busy = unsettled > 0 && begun.elapsed() >= PROBE_OTHERS_AFTER;
        let unsettled = match target.is_some() || is_still_busy {
            true => PROBES_TO_SETTLE,
            false => unsettled.saturating_sub(1),
        };
        self.probes_until_settled
            .store(unsettled, Ordering::Relaxed);
        target
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Choice {
        Choice::new(&["0", "1", "2"].map(str::to_owned)).expect("three")
    }

    /// Where the client is after a probe of servers that respond after so many milliseconds.
    async fn after_a_probe(choice: &Choice, delays: [u64; 3]) -> Arc<str> {
        let response = |url: Arc<str>| async move {
            sleep(Duration::from_millis(
                delays[url.parse::<usize>().expect("a number")],
            ))
            .await;
            true
        };
        choice.look(&|url| Box::pin(response(url))).await;
        choice.current()
    }

    const NEVER: u64 = 1_000_000;

    #[tokio::test(start_paused = true)]
    async fn a_server_is_left_when_it_alone_is_silent() {
        let table = [
            ([1, 0, 0], "0"),
            ([NEVER, NEVER, 1], "2"),
            ([1500; 3], "0"),
            ([NEVER; 3], "0"),
        ];
        for (delays, expected) in table {
            assert_eq!(
                &*after_a_probe(&three(), delays).await,
                expected,
                "{delays:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_is_not_left_for_the_work_that_a_failover_has_brought_it() {
        let choice = three();
        assert_eq!(&*after_a_probe(&choice, [1500, 1, NEVER]).await, "1");
        for _ in 0..PROBES_TO_SETTLE {
            assert_eq!(&*after_a_probe(&choice, [1500, 1, NEVER]).await, "1");
            assert_eq!(&*after_a_probe(&choice, [1500, 2500, 1]).await, "1");
        }
        // One that hangs is left all the same.
        assert_eq!(&*after_a_probe(&choice, [NEVER, NEVER, 1]).await, "2");
        for _ in 0..PROBES_TO_SETTLE {
            assert_eq!(&*after_a_probe(&choice, [NEVER, 1, 1]).await, "2");
        }
        assert_eq!(&*after_a_probe(&choice, [NEVER, 1, 1500]).await, "1");
    }

    #[tokio::test(start_paused = true)]
    async fn the_nearest_is_gone_back_to_when_it_is_steady() {
        let choice = three();
        choice.pass_on("0");
        choice.pass_on("0");
        choice.left("0").await;
        for (last, expected) in [(NEVER, "1"), (1, "0")] {
            for _ in 1..PROBES_TO_FAIL_BACK {
                assert_eq!(&*after_a_probe(&choice, [1; 3]).await, "1");
            }
            assert_eq!(&*after_a_probe(&choice, [last, 1, 1]).await, expected);
        }
    }

    #[test]
    fn a_new_list_keeps_the_current_server_if_it_can() {
        let choice = three();
        for (urls, expected) in [(&["3", "0"][..], "0"), (&[], "0"), (&["4", "3"], "4")] {
            choice.replace(&urls.iter().map(|&url| url.to_owned()).collect::<Vec<_>>());
            assert_eq!(&*choice.current(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_was_just_starting_is_not_left() {
        for (starts_after, expected) in [(PROBE_OTHERS_AFTER / 2, "near"), (ROUND_TIMEOUT, "far")] {
            let choice = Choice::new(&["near".to_owned(), "far".to_owned()]).expect("two");
            let started = Instant::now() + starts_after;
            choice
                .look(&|url| Box::pin(async move { &*url == "far" || Instant::now() >= started }))
                .await;
            assert_eq!(&*choice.current(), expected);
        }
    }
}
