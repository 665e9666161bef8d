//! A token bucket, for work that unauthenticated clients can cause.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) struct RateLimit {
    burst: u32,
    interval: Duration,
    /// When the bucket will be full again.
    full_at: Mutex<Instant>,
}

impl RateLimit {
    /// Allows `burst` at once, and then one in each `interval`.
    pub fn new(burst: u32, interval: Duration) -> RateLimit {
        RateLimit { burst, interval, full_at: Mutex::new(Instant::now()) }
    }

    pub fn allows(&self) -> bool {
        let (now, mut full_at) = (Instant::now(), self.full_at.lock());
        let next = now.max(*full_at) + self.interval;
        let is_allowed = next - now <= self.interval * self.burst;
        if is_allowed {
            *full_at = next;
        }
        is_allowed
    }
}
