//! Waiting on conditions, with an error in place of a panic.

use std::time::Duration;

use keelson_wait::{LIMIT, RAN_OUT, blocking_within};

use super::Result;

/// Whether the first line of a failure tells of a wait that ran out, here or in kubectl, and not of
/// an assertion.
pub fn is_timeout(cause: &str) -> bool {
    (cause.contains(RAN_OUT) || cause.contains("timed out waiting for the condition"))
        && !cause.contains("panicked at")
}

/// Asks until the result is Ok, and fails with the last error.
pub fn eventually<Seen>(what: &str, ask: impl FnMut() -> Result<Seen>) -> Result<Seen> {
    eventually_within(LIMIT, what, ask)
}

pub fn eventually_within<Seen>(
    limit: Duration,
    what: &str,
    ask: impl FnMut() -> Result<Seen>,
) -> Result<Seen> {
    Ok(blocking_within(limit, what, ask)?)
}
