//! Events that a backend could not take are counted, and reported without flooding the server's own
//! log.

use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

const REPORT_EVERY: Duration = Duration::from_secs(10);

/// Lost events by backend.
pub(super) type Lost = Family<[(&'static str, &'static str); 1], Counter>;

pub(super) struct Losses {
    backend: &'static str,
    counter: Counter,
    reported: Mutex<Option<Instant>>,
}

impl Losses {
    pub fn new(backend: &'static str, lost: &Lost) -> Losses {
        let counter = lost.get_or_create(&[("plugin", backend)]).clone();
        Losses {
            backend,
            counter,
            reported: Mutex::default(),
        }
    }

    pub fn add(&self, events: usize, cause: impl Display) {
        self.counter.inc_by(events as u64);
        let mut reported = self.reported.lock();
        if reported.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            *reported = Some(Instant::now());
            tracing::error!(backend = self.backend, total = self.counter.get(), %cause, "audit events are lost");
        }
    }
}
