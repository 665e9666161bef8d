//! Periodic checks that happen together.
//!
//! On an idle machine a wake-up with cold caches costs more than the check for which it happens.
//! All polls of all processes therefore fall on multiples of their period by the machine's
//! monotonic clock. That clock starts at boot, so the machines of a cluster do not poll in step.

use std::time::Duration;

/// Sleeps until the monotonic clock reaches the next multiple of `period`. Do not use it for
/// retries, which need the whole pause.
pub async fn next_poll(period: Duration) {
    tokio::time::sleep(until_multiple(since_boot(), period)).await;
}

/// Returns the time from `now` to the next multiple of `period`.
fn until_multiple(now: Duration, period: Duration) -> Duration {
    period - Duration::from_nanos_u128(now.as_nanos() % period.as_nanos())
}

/// Reads the monotonic clock.
fn since_boot() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call only writes to `time`. The standard library does not tell the value of an
    // `Instant`.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    Duration::new(
        time.tv_sec.try_into().unwrap_or(0),
        time.tv_nsec.try_into().unwrap_or(0),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_of_different_periods_meet() {
        let wait = |now, period| {
            until_multiple(Duration::from_millis(now), Duration::from_millis(period)).as_millis()
        };
        assert_eq!(
            [wait(3700, 500), wait(3700, 1000), wait(3700, 2000)],
            [300; 3]
        );
        assert_eq!(wait(4000, 1000), 1000);
    }
}
