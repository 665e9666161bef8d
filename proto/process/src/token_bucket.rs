//! A token bucket, kept as the time at which it will be full again (the generic cell rate
//! algorithm).

use std::ops::Add;
use std::time::Duration;

/// A rate limiter, which starts with a full bucket. `Time` is the type of the caller's clock.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket<Time> {
    full_at: Option<Time>,
}

impl<Time> Default for TokenBucket<Time> {
    fn default() -> Self {
        TokenBucket { full_at: None }
    }
}

impl<Time: Copy + Ord + Add<Duration, Output = Time>> TokenBucket<Time> {
    /// Takes a token and returns true, or returns false if none is left. The bucket holds `burst`
    /// tokens, and gains one in each `interval`.
    pub fn take(&mut self, burst: u32, interval: Duration, now: Time) -> bool {
        let if_empty = now + interval * burst;
        // A clock that was set back leaves the bucket empty at worst.
        let full_at = self
            .full_at
            .map_or(now, |full_at| full_at.clamp(now, if_empty));
        let has_token = full_at + interval <= if_empty;
        self.full_at = Some(if has_token {
            full_at + interval
        } else {
            full_at
        });
        has_token
    }
}

#[test]
fn a_burst_is_followed_by_one_in_each_interval_also_when_the_clock_is_set_back() {
    let mut bucket = TokenBucket::default();
    let take = |now| u8::from(bucket.take(2, Duration::from_secs(10), Duration::from_secs(now)));
    assert_eq!(
        [500, 500, 509, 510, 510, 900, 900, 900, 0, 10].map(take),
        [1, 1, 0, 1, 0, 1, 1, 0, 0, 1]
    );
}
