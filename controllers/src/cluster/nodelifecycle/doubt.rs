//! A stall of the control plane is not counted against the nodes.
//!
//! A node can only be heard while the store, the API server and this process all work. So during
//! the last part of a node's grace period its Lease is read from the API server again and again,
//! and the node counts as silent only when that has gone well for long enough that the node could
//! have renewed it twice.

use std::time::Duration;

use tokio::time::Instant;

/// Two of the agent's default periods.
const MAX_SILENCE: Duration = Duration::from_secs(20);
const PROBES: u32 = 4;

/// How long the control plane must have worked, of a grace period.
pub fn window(grace: Duration) -> Duration {
    (grace * 2 / 5).min(MAX_SILENCE)
}

/// The probes of one node that is overdue.
#[derive(Clone, Copy, Debug)]
pub struct Doubt {
    responsive_since: Instant,
    last_probe: Instant,
}

impl Doubt {
    /// After a probe that found no news. A probe that comes late shows a stall, wherever it was.
    pub fn after_probe(before: Option<Doubt>, window: Duration, now: Instant) -> Doubt {
        let unbroken = before.filter(|before| now - before.last_probe <= window * 3 / PROBES);
        Doubt {
            responsive_since: unbroken.map_or(now, |before| before.responsive_since),
            last_probe: now,
        }
    }

    /// When to probe again; None if there is no more doubt.
    pub fn next_probe(&self, window: Duration) -> Option<Duration> {
        let left = window.saturating_sub(self.last_probe - self.responsive_since);
        (!left.is_zero()).then(|| left.min(window / PROBES))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_starts_the_count_again() {
        let (start, window) = (Instant::now(), window(Duration::from_secs(50)));
        let is_over_after = |probes: &[u64]| {
            let probe = |before, at: &u64| {
                Some(Doubt::after_probe(
                    before,
                    window,
                    start + Duration::from_secs(*at),
                ))
            };
            probes
                .iter()
                .fold(None, probe)
                .expect("a probe")
                .next_probe(window)
                .is_none()
        };
        assert!(!is_over_after(&[30, 35, 40, 45]));
        assert!(is_over_after(&[30, 35, 40, 45, 50]));
        // Frozen, before the first probe or between two.
        assert!(!is_over_after(&[300]));
        assert!(!is_over_after(&[30, 35, 95, 100, 105, 110]));
        assert!(is_over_after(&[30, 35, 95, 100, 105, 110, 115]));
    }
}
