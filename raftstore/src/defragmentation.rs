//! Decides when a database that has been emptied is defragmented without being asked.
//!
//! sled keeps the file and the page table of its largest size. Only a copy gives that disk space
//! and memory back. Writes wait while the copy is made, so it is made only of little data.

use std::time::Duration;

use tokio::time::Instant;

/// The most live data that is copied.
const MAX_LIVE_BYTES: u64 = 32 << 20;
/// A file is sparse if it has this much more than [`SPARSE_FACTOR`] times its live data.
const MIN_WASTED_BYTES: u64 = 64 << 20;
const SPARSE_FACTOR: u64 = 4;
/// How long the file must stay sparse. It is also the pause after an attempt, and between two
/// measurements of the file.
const INTERVAL: Duration = Duration::from_secs(20);

/// Remembers what the last measurement has found.
pub struct AutoDefragmentation {
    measured: Instant,
    was_sparse: bool,
}

impl AutoDefragmentation {
    pub fn new(now: Instant) -> Self {
        Self {
            measured: now,
            was_sparse: false,
        }
    }

    /// Returns true if two measurements in a row have found the file sparse. `file_bytes` is called
    /// only if one is due.
    pub fn is_due(
        &mut self,
        now: Instant,
        live_bytes: u64,
        file_bytes: impl FnOnce() -> u64,
    ) -> bool {
        if now - self.measured < INTERVAL {
            return false;
        }
        let is_sparse = live_bytes <= MAX_LIVE_BYTES
            && file_bytes() >= live_bytes * SPARSE_FACTOR + MIN_WASTED_BYTES;
        let is_due = is_sparse && self.was_sparse;
        (self.measured, self.was_sparse) = (now, is_sparse && !is_due);
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_that_stays_almost_empty_is_copied() {
        let start = Instant::now();
        let mut defragmentation = AutoDefragmentation::new(start);
        // Seconds, live MiB, MiB of the file, and the decision.
        let turns = [
            (20, 1, 60, false),
            (40, 1, 60, false),
            (60, 100, 2_000, false),
            (80, 100, 2_000, false),
            (100, 5, 2_000, false),
            (110, 5, 2_000, false),
            (120, 5, 2_000, true),
            (140, 5, 2_000, false),
            (160, 40, 2_000, false),
        ];
        for (seconds, live, file, expected) in turns {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(
                defragmentation.is_due(now, live << 20, || file << 20),
                expected,
                "at {seconds} s"
            );
        }
    }
}
