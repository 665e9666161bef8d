//! Why a request is not authenticated. The client learns only that it is not; the log and a
//! TokenReview say why.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keelson_objects::status::StatusError;
use keelson_process::TokenBucket;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A reason is cut to this many bytes, because it may quote a token's claims or a webhook's
/// response.
const MAX_REASON_LENGTH: usize = 1024;
/// How many failures may be logged in a burst.
const LOG_BURST: u32 = 30;
/// Once the burst is used up, one failure is logged in each such interval.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// Why a request could not be authenticated: the errors of all authenticators that were tried.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Failure {
    reasons: Vec<String>,
    /// The credentials could not be checked now, and may be valid.
    is_temporary: bool,
    /// What the client is told if the server cannot check credentials until somebody repairs it.
    advice: Option<&'static str>,
}

impl Failure {
    pub fn new(reason: impl Into<String>) -> Failure {
        let mut reason = reason.into();
        reason.truncate(reason.floor_char_boundary(MAX_REASON_LENGTH));
        Failure {
            reasons: vec![reason],
            ..Failure::default()
        }
    }

    /// Creates a failure which means that the credentials could not be checked now, so the client
    /// should retry.
    pub fn temporary(reason: impl Into<String>) -> Failure {
        Failure {
            is_temporary: true,
            ..Failure::new(reason)
        }
    }

    /// Creates a failure that lasts until an administrator follows the advice.
    pub(super) fn needing_repair(advice: &'static str) -> Failure {
        Failure {
            advice: Some(advice),
            ..Failure::new(advice)
        }
    }

    pub fn is_empty(&self) -> bool {
        self.reasons.is_empty()
    }

    /// Returns the value of a successful `outcome`. Otherwise adds its reasons to this failure and
    /// returns `None`.
    pub fn note<Found>(&mut self, outcome: Result<Found, Failure>) -> Option<Found> {
        let other = match outcome {
            Ok(found) => return Some(found),
            Err(other) => other,
        };
        self.is_temporary |= other.is_temporary;
        self.advice = self.advice.or(other.advice);
        for reason in other.reasons {
            if !self.reasons.contains(&reason) {
                self.reasons.push(reason);
            }
        }
        None
    }

    /// Returns the error for the client: 429 for a temporary failure, otherwise 401. It reveals no
    /// reason but the advice.
    pub fn status(&self) -> StatusError {
        match self.is_temporary {
            true => StatusError::too_many_requests(
                "the credentials cannot be checked now, please try again later",
                1,
            ),
            false => StatusError::unauthorized(self.advice.unwrap_or_default()),
        }
    }
}

/// Formats the reasons like upstream's aggregate errors.
impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reasons[..] {
            [] => formatter.write_str("no credentials, and anonymous requests are not allowed"),
            [only] => formatter.write_str(only),
            several => write!(formatter, "[{}]", several.join(", ")),
        }
    }
}

/// Logs failures at a bounded rate, since anybody can cause them.
pub struct Log {
    rate: Mutex<TokenBucket<Instant>>,
    omitted: AtomicU64,
}

impl Default for Log {
    fn default() -> Log {
        Log {
            rate: Mutex::default(),
            omitted: AtomicU64::new(0),
        }
    }
}

impl Log {
    /// Logs a failure, or only counts it if the rate is exceeded. The next line that is logged
    /// reports that count.
    pub fn record(&self, failure: &Failure, client: Option<SocketAddr>) {
        if !self
            .rate
            .lock()
            .take(LOG_BURST, LOG_INTERVAL, Instant::now())
        {
            self.omitted.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let omitted = Some(self.omitted.swap(0, Ordering::Relaxed)).filter(|count| *count > 0);
        let client = client.map(tracing::field::display);
        tracing::warn!(error = %failure, client, omitted, "unable to authenticate the request");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_aggregated_once_each_and_bounded() {
        let mut failure = Failure::new("a");
        for reason in ["b", "a"] {
            assert_eq!(failure.note::<()>(Err(Failure::new(reason))), None);
        }
        assert_eq!(
            (failure.to_string().as_str(), failure.status().code()),
            ("[a, b]", 401)
        );
        assert_eq!(Failure::new("€".repeat(1000)).to_string().len(), 1023);
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_failures_is_counted_and_not_logged() {
        let log = Log::default();
        (0..1000).for_each(|_| log.record(&Failure::default(), None));
        assert_eq!(
            log.omitted.load(Ordering::Relaxed),
            u64::from(1000 - LOG_BURST)
        );
        tokio::time::advance(LOG_INTERVAL).await;
        (0..3).for_each(|_| log.record(&Failure::default(), None));
        assert_eq!(log.omitted.load(Ordering::Relaxed), 2);
    }
}
