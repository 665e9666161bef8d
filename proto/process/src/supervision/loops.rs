//! Actors that wait for their own events, such as a watch, a socket or a timer, instead of for
//! messages.
//!
//! Such a loop is one future. It runs in the task that awaits it, so it may borrow, and supervision
//! adds no thread to the way of a request. The restart policy: after a panic the future is dropped
//! and made anew, after a back-off that doubles from 50 ms to 10 s, without limit. A new process
//! would meet the same cause, and take all that still works with it. A loop that returns has ended,
//! and its result goes to its owner.

use std::borrow::Cow;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::Instant;

use super::counters::{Running, count_restart, message_of};
use super::faults;
use crate::Backoff;

/// The delay before a loop that has panicked is restarted.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
/// The back-off starts over if a loop has run this long before it panics.
const HEALTHY_AFTER: Duration = Duration::from_secs(60);

/// A future that runs a loop under supervision, and resolves to what the loop returns. The second
/// argument is evaluated anew after each panic, so what must survive one is borrowed:
/// `supervised!("proposer", serve(&mut requests)).await`.
#[macro_export]
macro_rules! supervised {
    ($name:expr, $body:expr $(,)?) => {
        async {
            let mut supervisor = $crate::supervision::LoopSupervisor::new($name);
            loop {
                // The output of most loops is `!`.
                #[allow(unreachable_code)]
                if let Some(output) = supervisor.run(Box::pin($body)).await {
                    break output;
                }
            }
        }
    };
}

/// The supervisor of one loop. [`supervised!`](crate::supervised) is the usual way to use it.
pub struct LoopSupervisor {
    name: Cow<'static, str>,
    backoff: Backoff,
    _running: Running,
}

impl LoopSupervisor {
    /// Creates a supervisor. The name becomes a metric label, so it must not come from an API
    /// object.
    pub fn new(name: impl Into<Cow<'static, str>>) -> Self {
        let name = name.into();
        Self {
            _running: Running::new(&name),
            name,
            backoff: BACKOFF,
        }
    }

    /// Runs the loop's future once and returns its output. If it panics, waits for the back-off and
    /// returns `None`.
    pub async fn run<Life: Future + Unpin>(&mut self, life: Life) -> Option<Life::Output> {
        let begun = Instant::now();
        let life = async {
            let (mut life, mut fault) = (life, std::pin::pin!(faults::requested()));
            // The loop is polled first, so that loops nested in it panic before they are dropped.
            std::future::poll_fn(|context| {
                let polled = life.poll_unpin(context);
                if fault.poll_unpin(context).is_ready() {
                    faults::panic()
                } else {
                    polled
                }
            })
            .await
        };
        let message = match AssertUnwindSafe(life).catch_unwind().await {
            Ok(output) => return Some(output),
            Err(panic) => message_of(panic.as_ref()),
        };
        self.back_off(&message, begun.elapsed()).await;
        None
    }

    /// Counts and logs a panic, and sleeps until the loop may be restarted.
    #[crate::boxed]
    async fn back_off(&mut self, message: &str, lived: Duration) {
        if lived >= HEALTHY_AFTER {
            self.backoff.reset();
        }
        let cause = format!("panicked: {message}");
        count_restart(&self.name, "panic", &cause);
        let backoff = self.backoff.fail();
        tracing::error!(
            role = &*self.name,
            cause,
            backoff_ms = backoff.as_millis(),
            "an actor failed, restarting it"
        );
        tokio::time::sleep(backoff).await;
    }
}

/// Runs one-off work and turns a panic into an error, which is logged and counted like an actor's
/// restart.
pub async fn caught<Work: Future>(name: &'static str, work: Work) -> Result<Work::Output, String> {
    AssertUnwindSafe(work)
        .catch_unwind()
        .await
        .map_err(|panic| {
            let cause = format!("panicked: {}", message_of(panic.as_ref()));
            count_restart(name, "panic", &cause);
            tracing::error!(role = name, cause, "a task failed");
            format!("{name} {cause}")
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    #[tokio::test]
    async fn the_panic_of_a_task_is_an_error() {
        assert_eq!(caught("sound", async { 1 }).await, Ok(1));
        assert_eq!(
            caught("broken", async { panic!("oh") }).await,
            Err::<(), _>("broken panicked: oh".to_owned())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_loop_keeps_what_it_borrows_and_is_restarted_ever_more_slowly() {
        let metrics = Metrics::new("test");
        super::super::counters::register(&metrics);
        let mut starts = Vec::new();
        let output = supervised!("fragile", async {
            starts.push(Instant::now());
            assert!(starts.len() > 12, "not yet");
            "done"
        })
        .await;
        assert_eq!(output, "done");
        let pauses: Vec<_> = starts.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert_eq!(
            (pauses[0], pauses[1], pauses[11]),
            (BACKOFF.first, BACKOFF.first * 2, BACKOFF.limit)
        );
        assert!(
            metrics
                .text()
                .contains("role_restarts_total{role=\"fragile\",cause=\"panic\"} 12")
        );
    }
}
