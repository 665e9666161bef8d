//! The number of a new incarnation. It is also the revision at which its store begins.
//!
//! It is the time in microseconds. So two restores of one backup are ordered even on machines that
//! know nothing of each other, and since no store takes a million writes a second, the later one
//! begins above every revision of the earlier one. It stays below 2^53, which JavaScript and jq can
//! still count, until the year 2255.

use jiff::Timestamp;
use keelson_terminal::{Error, Result};

/// Where the clock cannot be used: more writes than an incarnation is expected to have taken
/// unseen.
pub const GAP: u64 = 1_000_000_000;
/// Leaves room for the writes of centuries.
const MAX_NUMBER: u64 = (1 << 53) - (1 << 46);

/// Above `known`, which is the highest incarnation or revision that this machine has heard of.
pub fn after(known: u64) -> Result<u64> {
    choose(
        known,
        Timestamp::now().as_microsecond().try_into().unwrap_or(0),
        rand::random_range(0..1_000_000),
    )
}

/// `chance` keeps two machines apart whose clocks are both behind.
fn choose(known: u64, now: u64, chance: u64) -> Result<u64> {
    match if now > known {
        now
    } else {
        known.saturating_add(GAP + chance)
    } {
        number if number <= MAX_NUMBER => Ok(number),
        _ if now > MAX_NUMBER => {
            Err(Error::new("this machine's clock is centuries ahead").hint("set the clock"))
        }
        _ => Err(Error::new(format!(
            "the cluster has reached revision {known}, and cannot go on from a higher one"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_rise_whatever_the_clock_says_and_stay_below_2_to_the_53() -> Result<()> {
        let now = 1_800_000_000_000_000;
        assert_eq!(choose(4711, now, 5)?, now);
        assert_eq!(
            choose(now, now + 1_000_000, 5)?,
            now + 1_000_000,
            "a second restore, a second later"
        );
        assert_eq!(
            choose(now, 0, 5)?,
            now + GAP + 5,
            "a machine without a clock"
        );
        for (known, now) in [(0, 1 << 53), (MAX_NUMBER, now), (u64::MAX, now)] {
            assert!(choose(known, now, 0).is_err());
        }
        Ok(())
    }
}
