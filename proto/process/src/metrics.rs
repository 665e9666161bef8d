//! The process' metrics, in Prometheus' text form.

pub(crate) mod usage;
mod vector;

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::registry::{Metric, Registry};

pub use vector::{
    Buckets, Counter, Counters, Gauge, Gauges, Held, Histogram, Histograms, Series, Vector,
};

/// The `Content-Type` of every page of metrics.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A callback that updates gauges before a scrape.
type Refresh = Box<dyn Fn() + Send>;

/// The registry that `/metrics` shows. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
    refreshes: Arc<Mutex<Vec<Refresh>>>,
}

impl Metrics {
    /// Creates an empty registry, whose metrics are named `keelson_<component>_<name>`.
    pub fn new(component: &str) -> Self {
        let registry = Registry::with_prefix(format!("keelson_{}", component.replace('-', "_")));
        Self {
            registry: Arc::new(Mutex::new(registry)),
            refreshes: Arc::default(),
        }
    }

    /// Registers a metric and hands it back, so that it can be made and kept in one line.
    pub fn register<M: Metric + Clone>(&self, name: &str, help: &str, metric: M) -> M {
        self.registry.lock().register(name, help, metric.clone());
        metric
    }

    /// Calls `refresh` before each page is written, to set gauges that would cost something to keep
    /// current.
    pub fn on_scrape(&self, refresh: impl Fn() + Send + 'static) {
        self.refreshes.lock().push(Box::new(refresh));
    }

    /// Renders `/metrics`: the metrics with upstream's names ([`Vector`]), `process_*`, and those
    /// that are registered here.
    pub fn text(&self) -> String {
        // The lock is held to the end, or another scrape could clear what this one has set.
        let refreshes = self.refreshes.lock();
        refreshes.iter().for_each(|refresh| refresh());
        let (mut text, mut upstream) = (String::new(), Registry::default());
        upstream.register_collector(Box::new(vector::InUse));
        encode_registry(&mut text, &upstream).expect("writing to a string does not fail");
        usage::write(&mut text);
        encode(&mut text, &self.registry.lock()).expect("writing to a string does not fail");
        text
    }
}
