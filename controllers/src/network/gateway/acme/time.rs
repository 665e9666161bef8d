//! Times by the calendar, because they are stored and outlive the process.

use std::time::Duration;

use keelson_process::Backoff;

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
    jiff::Timestamp::from_second(time)
        .unwrap_or_default()
        .to_string()
}

/// The wait after the `count`th time: `first`, doubling up to `last`.
pub fn backoff(first: Time, last: Time, count: usize) -> Time {
    let [first, last] =
        [first, last].map(|seconds| Duration::from_secs(seconds.max(0).unsigned_abs()));
    Backoff::new(first, last)
        .after(count.try_into().unwrap_or(u32::MAX))
        .as_secs()
        .cast_signed()
}
