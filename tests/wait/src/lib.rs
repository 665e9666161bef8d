//! How all tests wait for a condition. The limit only ends a test that would never end; no test is
//! about time.

#![forbid(unsafe_code)]

use std::fmt::Display;
use std::time::{Duration, Instant};

pub const LIMIT: Duration = Duration::from_secs(180);
/// The text in the error of a wait that has timed out.
pub const RAN_OUT: &str = ": not within ";

/// What a poll returns: `true`, `Some` and `Ok` end the wait.
pub trait Outcome {
    type Found;
    fn found(self) -> Result<Self::Found, String>;
}

impl Outcome for bool {
    type Found = ();
    fn found(self) -> Result<(), String> {
        self.then_some(()).found()
    }
}

impl<Found> Outcome for Option<Found> {
    type Found = Found;
    fn found(self) -> Result<Found, String> {
        self.ok_or("it does not hold").found()
    }
}

impl<Found, Error: Display> Outcome for Result<Found, Error> {
    type Found = Found;
    fn found(self) -> Result<Found, String> {
        self.map_err(|error| error.to_string())
    }
}

/// Panics after [`LIMIT`].
pub async fn eventually<Seen: Outcome>(
    what: &str,
    mut poll: impl AsyncFnMut() -> Seen,
) -> Seen::Found {
    let start = Instant::now();
    loop {
        let polled = Instant::now();
        let error = match poll().await.found() {
            Ok(found) => return found,
            Err(error) => error,
        };
        assert!(start.elapsed() <= LIMIT, "{}", ran_out(what, LIMIT, &error));
        tokio::time::sleep(pause(start, polled)).await;
    }
}

/// Blocks the thread, and panics after [`LIMIT`].
pub fn blocking<Seen: Outcome>(what: &str, poll: impl FnMut() -> Seen) -> Seen::Found {
    blocking_within(LIMIT, what, poll).unwrap_or_else(|error| panic!("{error}"))
}

/// Blocks the thread, and fails with the last error.
pub fn blocking_within<Seen: Outcome>(
    limit: Duration,
    what: &str,
    mut poll: impl FnMut() -> Seen,
) -> Result<Seen::Found, String> {
    let start = Instant::now();
    loop {
        let polled = Instant::now();
        match poll().found() {
            Ok(found) => return Ok(found),
            Err(error) if start.elapsed() > limit => return Err(ran_out(what, limit, &error)),
            Err(_) => std::thread::sleep(pause(start, polled)),
        }
    }
}

/// The message of a wait that has reached its limit.
pub fn ran_out(what: &str, limit: Duration, error: &str) -> String {
    format!("{what}{RAN_OUT}{} s: {error}", limit.as_secs())
}

/// A poll may start a process, and must leave the CPUs to what it waits for.
fn pause(start: Instant, polled: Instant) -> Duration {
    let least = (start.elapsed() / 4).clamp(Duration::from_millis(5), Duration::from_millis(100));
    (polled.elapsed() * 2).clamp(least, Duration::from_secs(1))
}
