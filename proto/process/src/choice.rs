//! Which of several equal servers a client speaks with.
//!
//! A server that has died refuses connections, and whoever meets that [passes on](Choice::pass_on). One that hangs, or is cut off,
//! says nothing. No time-out tells that from a cluster that is slow as a whole, so a server is left for its silence only when
//! another one responds to the same probe and it still does not ([`Choice::look`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The others are asked when the current server has been silent for so long.
const SILENCE: Duration = Duration::from_millis(500);
/// After an election all respond at about the same time: the current one may be later than another by this much.
const LEAD: Duration = Duration::from_millis(250);
/// When nobody has responded by then, all are asked anew.
const NOBODY: Duration = Duration::from_secs(2);
/// What is under way at a server that was left may still get its response within this time.
const PARTING: Duration = Duration::from_millis(200);
/// The first server is gone back to when it has responded at so many probes in a row.
const STEADY: u32 = 10;

/// Asks the server of a URL something that only a working one responds to.
pub type Question<'a> = dyn Fn(Arc<str>) -> BoxFuture<'a, bool> + Send + Sync + 'a;

/// Servers by their URLs, the nearest first, and the one that is spoken with.
pub struct Choice {
    /// Never empty.
    all: Mutex<Vec<Arc<str>>>,
    current: watch::Sender<Arc<str>>,
    responses_of_first: AtomicU32,
}

impl Choice {
    /// None if there is no server.
    pub fn new(urls: &[String]) -> Option<Choice> {
        let current = watch::Sender::new(urls.first()?.as_str().into());
        let choice = Choice { all: Mutex::default(), current, responses_of_first: AtomicU32::new(0) };
        choice.replace(urls);
        Some(choice)
    }

    /// The current server stays if it is among the new ones. An empty list changes nothing.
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

    pub fn all(&self) -> Vec<Arc<str>> {
        self.all.lock().clone()
    }

    pub fn first(&self) -> Arc<str> {
        self.all.lock()[0].clone()
    }

    pub fn current(&self) -> Arc<str> {
        self.current.borrow().clone()
    }

    /// Goes on to the neighbour of a server that failed. Several callers may find that out at once.
    pub fn pass_on(&self, failed: &str) {
        let all = self.all();
        let next = all.iter().position(|url| **url == *failed).map_or(0, |index| (index + 1) % all.len());
        self.change(failed, &all[next]);
    }

    /// Goes from one server to another, unless somebody has left it already.
    pub fn change(&self, from: &str, to: &Arc<str>) {
        self.current.send_if_modified(|current| {
            let changes = **current == *from && current != to;
            if changes {
                *current = to.clone();
            }
            changes
        });
    }

    /// Resolves a moment after the server has been left: nothing more is to be expected of it then.
    pub async fn left(&self, url: &str) {
        let mut changes = self.current.subscribe();
        loop {
            // The sender is `self`, so it does not go away.
            let _ = changes.wait_for(|current| **current != *url).await;
            sleep(PARTING).await;
            if *self.current() != *url {
                return;
            }
        }
    }

    /// Leaves the current server if it hangs, and goes back to the first when that is well again. To be called again and again.
    pub async fn look(&self, responds: &Question<'_>) {
        let (current, first) = (self.current(), self.first());
        if let Some(other) = self.quicker_than(&current, responds).await {
            tracing::warn!(from = &*current, to = &*other, "a server does not respond, failing over to another");
            self.change(&current, &other);
        } else if current == first || timeout(SILENCE, responds(first.clone())).await != Ok(true) {
            self.responses_of_first.store(0, Ordering::Relaxed);
        } else if self.responses_of_first.fetch_add(1, Ordering::Relaxed) + 1 >= STEADY {
            tracing::info!(to = &*first, "going back to the nearest server");
            self.responses_of_first.store(0, Ordering::Relaxed);
            self.change(&current, &first);
        }
    }

    async fn quicker_than(&self, current: &Arc<str>, responds: &Question<'_>) -> Option<Arc<str>> {
        let response_of =
            |url: Arc<str>| async move { if responds(url.clone()).await { url } else { std::future::pending().await } };
        let own = async {
            if !responds(current.clone()).await {
                // It may be just starting, so it is asked again when the others are.
                sleep(SILENCE).await;
                response_of(current.clone()).await;
            }
        };
        let other = async {
            sleep(SILENCE).await;
            let mut others = FuturesUnordered::new();
            for url in self.all() {
                if url != *current {
                    others.push(response_of(url));
                }
            }
            let other = timeout(NOBODY, others.next()).await.ok()??;
            sleep(LEAD).await;
            Some(other)
        };
        tokio::select! {
            biased;
            () = own => None,
            other = other => other,
        }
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
            sleep(Duration::from_millis(delays[url.parse::<usize>().expect("a number")])).await;
            true
        };
        choice.look(&|url| Box::pin(response(url))).await;
        choice.current()
    }

    const NEVER: u64 = 1_000_000;

    #[tokio::test(start_paused = true)]
    async fn a_server_is_left_when_it_alone_is_silent() {
        let table = [([1, 0, 0], "0"), ([NEVER, NEVER, 1], "2"), ([1500; 3], "0"), ([NEVER; 3], "0")];
        for (delays, expected) in table {
            assert_eq!(&*after_a_probe(&three(), delays).await, expected, "{delays:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_nearest_is_gone_back_to_when_it_is_steady() {
        let choice = three();
        choice.pass_on("0");
        choice.pass_on("0");
        choice.left("0").await;
        for (last, expected) in [(NEVER, "1"), (1, "0")] {
            for _ in 1..STEADY {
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
        for (starts_after, expected) in [(SILENCE / 2, "near"), (NOBODY, "far")] {
            let choice = Choice::new(&["near".to_owned(), "far".to_owned()]).expect("two");
            let started = tokio::time::Instant::now() + starts_after;
            choice.look(&|url| Box::pin(async move { &*url == "far" || tokio::time::Instant::now() >= started })).await;
            assert_eq!(&*choice.current(), expected);
        }
    }
}
