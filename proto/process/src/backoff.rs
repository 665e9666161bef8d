//! Exponential back-off, for every retry loop and queue.
//!
//! `backon` has one too, but as an iterator that can neither start over nor give the delay for a
//! count of failures that a queue keeps.

use std::time::Duration;

/// A delay that doubles with each failure, up to a limit.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    pub first: Duration,
    pub limit: Duration,
    failures: u32,
}

impl Backoff {
    pub const fn new(first: Duration, limit: Duration) -> Backoff {
        Backoff {
            first,
            limit,
            failures: 0,
        }
    }

    /// Returns the delay after this many consecutive failures. For zero or one, that is the first
    /// delay.
    pub fn after(&self, failures: u32) -> Duration {
        self.first
            .saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)))
            .min(self.limit)
    }

    /// Counts a failure, and returns the delay that follows it.
    pub fn fail(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.after(self.failures)
    }

    /// Forgets all failures, so that the next delay is the first one again.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[test]
fn the_delay_doubles_up_to_its_limit_and_starts_over() {
    let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(30));
    assert_eq!(
        [(); 5].map(|()| backoff.fail().as_millis()),
        [5, 10, 20, 30, 30]
    );
    backoff.reset();
    assert_eq!(
        [backoff.fail(), backoff.after(0), backoff.after(u32::MAX)].map(|it| it.as_millis()),
        [5, 5, 30]
    );
}
