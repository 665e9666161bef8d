//! Instants that pods wait for.

use jiff::{SignedDuration, Timestamp};

/// `instant + wait`, held at the end of representable time.
pub fn later(instant: Timestamp, wait: SignedDuration) -> Timestamp {
    instant.checked_add(wait).unwrap_or(Timestamp::MAX)
}
