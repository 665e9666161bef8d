//! Waiting on conditions. The limit only ends a test that would never end; no test is about time.

use std::time::{Duration, Instant};

use super::Result;

const LIMIT: Duration = Duration::from_secs(180);
const PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);
const RAN_OUT: &str = ": not within ";

/// Whether the first line of a failure tells of a wait that ran out, here or in kubectl, and not of an assertion.
pub fn is_timeout(cause: &str) -> bool {
    (cause.contains(RAN_OUT) || cause.contains("timed out waiting for the condition")) && !cause.contains("panicked at")
}

/// Asks until the result is Ok, and fails with the last error.
pub fn eventually<Seen>(what: &str, ask: impl FnMut() -> Result<Seen>) -> Result<Seen> {
    eventually_within(LIMIT, what, ask)
}

pub fn eventually_within<Seen>(limit: Duration, what: &str, mut ask: impl FnMut() -> Result<Seen>) -> Result<Seen> {
    let start = Instant::now();
    loop {
        let asked = Instant::now();
        match ask() {
            Ok(seen) => return Ok(seen),
            Err(error) if start.elapsed() > limit => {
                return Err(format!("{what}{RAN_OUT}{} s: {error}", limit.as_secs()).into());
            }
            // Asking may start a process, and must leave the CPUs to what it waits for.
            Err(_) => std::thread::sleep((asked.elapsed() * 2).clamp(PAUSE, MAX_PAUSE)),
        }
    }
}
