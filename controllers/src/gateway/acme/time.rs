//! Times by the calendar, because they are stored and outlive the process.

use std::time::Duration;

/// Unix seconds, or a number of seconds.
pub type Time = i64;

pub const MINUTE: Time = 60;
pub const HOUR: Time = 60 * MINUTE;
pub const DAY: Time = 24 * HOUR;
pub const WEEK: Time = 7 * DAY;

pub fn now() -> Time {
    jiff::Timestamp::now().as_second()
}

pub fn until(time: Time) -> Duration {
    Duration::from_secs(u64::try_from(time - now()).unwrap_or(0))
}

pub fn text(time: Time) -> String {
    jiff::Timestamp::from_second(time).unwrap_or_default().to_string()
}

/// The wait after the `count`th time: `first`, doubling up to `last`.
pub fn backoff(first: Time, last: Time, count: usize) -> Time {
    (first << count.saturating_sub(1).min(24)).min(last)
}
