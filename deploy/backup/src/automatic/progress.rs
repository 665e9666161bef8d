//! What has become of the attempts at a backup since the last success: when to try again, and what
//! to report. Pure.

use std::time::{Duration, Instant};

use keelson_process::Backoff;

use super::POLL;
use crate::schedule::OVERDUE;

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(4), Duration::from_secs(60));
/// A single failure may be a change of the store's leader.
const FAILURES_SHOWN: u32 = 2;

pub enum Outcome {
    Done,
    /// The backup is tried again after this time. The reason is a problem only when the backup is
    /// overdue.
    Postponed(&'static str, Duration),
    Failed(String),
}

#[derive(Default)]
pub struct Progress {
    /// When the last attempt succeeded.
    pub checked: Option<Instant>,
    due_since: Option<Instant>,
    retry_at: Option<Instant>,
    failures: u32,
    error: String,
    postponed: Option<&'static str>,
}

impl Progress {
    pub fn wants_attempt(&mut self, is_due: bool, now: Instant) -> bool {
        if !is_due {
            *self = Progress {
                checked: self.checked,
                ..Progress::default()
            };
            return false;
        }
        self.due_since.get_or_insert(now);
        self.retry_at.is_none_or(|at| now >= at)
    }

    /// Returns for how long the backup has been due.
    pub fn due_for(&self, now: Instant) -> Duration {
        self.due_since.map_or(Duration::ZERO, |since| now - since)
    }

    /// Keeps a backup that waits on purpose from becoming overdue.
    pub fn excuse(&mut self, now: Instant) {
        self.due_since = Some(now);
    }

    pub fn note(&mut self, outcome: Outcome, started: Instant, now: Instant) {
        let pause = match outcome {
            Outcome::Done => {
                *self = Progress {
                    checked: Some(now),
                    ..Progress::default()
                };
                POLL / 2
            }
            Outcome::Postponed(reason, pause) => {
                self.postponed = Some(reason);
                pause
            }
            Outcome::Failed(error) => {
                (self.failures, self.error, self.postponed) =
                    (self.failures.saturating_add(1), error, None);
                // One that fails at its very end must not keep the machine busy.
                let rest = if self.failures < FAILURES_SHOWN {
                    Duration::ZERO
                } else {
                    ((now - started) * 9).min(OVERDUE)
                };
                BACKOFF.after(self.failures).max(rest)
            }
        };
        self.retry_at = Some(now + pause);
    }

    pub fn problem(&self, now: Instant) -> Option<String> {
        let is_overdue = self.due_since.is_some_and(|since| now - since > OVERDUE);
        match self.failures {
            FAILURES_SHOWN.. => Some(format!("are failing: {}", self.error)),
            1.. if is_overdue => Some(format!("are failing: {}", self.error)),
            _ if is_overdue => Some(format!(
                "are overdue: {}",
                self.postponed.unwrap_or("one has not finished yet")
            )),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_a_second_failure_or_a_long_wait_and_ends_with_a_success() {
        let (mut progress, start) = (Progress::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(progress.wants_attempt(true, at(0)));
        assert_eq!(
            progress.problem(at(901)).as_deref(),
            Some("are overdue: one has not finished yet")
        );
        progress.note(Outcome::Postponed("no quorum", POLL), at(0), at(1));
        assert_eq!(
            [900, 901].map(|now| progress.problem(at(now))),
            [None, Some("are overdue: no quorum".into())]
        );

        progress.note(Outcome::Failed("full".into()), at(1), at(2));
        assert!(progress.problem(at(2)).is_none() && !progress.wants_attempt(true, at(3)));
        progress.note(Outcome::Failed("full".into()), at(10), at(30));
        assert_eq!(
            progress.problem(at(30)).as_deref(),
            Some("are failing: full")
        );
        assert_eq!(
            [209, 210].map(|now| progress.wants_attempt(true, at(now))),
            [false, true]
        );

        progress.note(Outcome::Done, at(210), at(211));
        assert!(progress.problem(at(9999)).is_none());
    }
}
