//! Which actors run, and how often each was restarted. `keelson status` reads this from `/metrics`.
//!
//! The counters belong to the process as a whole, because informers and connections start loops without knowing its frame.

use std::any::Any;
use std::sync::LazyLock;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use crate::metrics::Metrics;

type Labels<const COUNT: usize> = [(&'static str, String); COUNT];

static RESTARTS: LazyLock<Family<Labels<2>, Counter>> = LazyLock::new(Family::default);
static RUNNING: LazyLock<Family<Labels<1>, Gauge>> = LazyLock::new(Family::default);

pub(super) fn register(metrics: &Metrics) {
    let help = "Number of restarts of supervised actors, by cause: panic, error or stuck";
    metrics.register("role_restarts", help, RESTARTS.clone());
    metrics.register("actors", "Number of supervised loops that run, by name", RUNNING.clone());
}

pub(super) fn count_restart(name: &str, cause: &str) {
    RESTARTS.get_or_create(&[("role", name.to_owned()), ("cause", cause.to_owned())]).inc();
}

/// Counts an actor as running until it is dropped.
pub(super) struct Running(Gauge);

impl Running {
    pub fn new(name: &str) -> Self {
        let gauge = RUNNING.get_or_create(&[("role", name.to_owned())]).clone();
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.dec();
    }
}

pub(super) fn message_of(panic: &(dyn Any + Send)) -> String {
    if let Some(text) = panic.downcast_ref::<&str>() {
        (*text).to_owned()
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text.clone()
    } else {
        "without a message".to_owned()
    }
}
