//! Metrics that have another project's name: those of Kubernetes, etcd and CoreDNS.
//!
//! They are statics beside the code that they measure, and appear on `/metrics` with their first
//! use. The library's `Family` does not do for them: it has no bound, and needs an owned copy of
//! the labels for each lookup.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::histogram::exponential_buckets;

pub use prometheus_client::metrics::{counter::Counter, histogram::Histogram};
pub type Gauge = prometheus_client::metrics::gauge::Gauge<f64, std::sync::atomic::AtomicU64>;

/// A metric has at most this many label sets. Further ones are counted together, with [`OVERFLOW`]
/// for every label.
const MAX_SERIES: usize = 4096;
/// The label value that stands in for values that cannot be kept.
const OVERFLOW: &str = "other";
/// Separates the label values in the key of a series.
const SEPARATOR: char = '\u{1f}';

/// The metrics that have been used, which `/metrics` shows. Components that a test hosts in one
/// process share them.
static IN_USE: Mutex<Vec<&'static dyn Encode>> = Mutex::new(Vec::new());

pub type Counters = Vector<Counter>;
pub type Gauges = Vector<Gauge>;
pub type Histograms = Vector<Histogram>;

/// The upper bounds of a histogram's buckets.
#[derive(Clone, Copy)]
pub enum Buckets {
    Listed(&'static [f64]),
    /// The first bound, the factor, and how many there are.
    Exponential(f64, f64, u16),
}

/// One metric, with a series for each set of label values. Values are given in the order of the
/// labels' names.
pub struct Vector<Series> {
    name: &'static str,
    help: &'static str,
    labels: &'static [&'static str],
    buckets: Buckets,
    series: OnceLock<RwLock<HashMap<Box<str>, Series>>>,
}

/// A counter, a gauge or a histogram.
pub trait Series: Clone + Send + Sync + 'static {
    const TYPE: MetricType;

    /// Creates an empty series. Only a histogram uses the buckets.
    fn start(buckets: Buckets) -> Self;

    /// Encodes the series' current value.
    fn write(&self, encoder: MetricEncoder<'_>) -> fmt::Result;
}

impl Series for Counter {
    const TYPE: MetricType = MetricType::Counter;

    fn start(_: Buckets) -> Self {
        Counter::default()
    }

    /// Encodes the counter as a gauge, to avoid the `_total` that OpenMetrics appends: some of
    /// upstream's names lack it.
    fn write(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        encoder.encode_gauge(&self.get())
    }
}

impl Series for Gauge {
    const TYPE: MetricType = MetricType::Gauge;

    fn start(_: Buckets) -> Self {
        Gauge::default()
    }

    fn write(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match self.get() {
            whole if whole.fract() == 0.0 && whole.abs() < 1e15 => {
                encoder.encode_gauge(&(whole as i64))
            }
            value => encoder.encode_gauge(&value),
        }
    }
}

impl Series for Histogram {
    const TYPE: MetricType = MetricType::Histogram;

    fn start(buckets: Buckets) -> Self {
        match buckets {
            Buckets::Listed(bounds) => Histogram::new(bounds.iter().copied()),
            Buckets::Exponential(first, factor, count) => {
                Histogram::new(exponential_buckets(first, factor, count))
            }
        }
    }

    fn write(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        self.encode(encoder)
    }
}

impl<S: Series> Vector<S> {
    /// Returns the series with these label values, and creates it if necessary. It appears on
    /// `/metrics` from then on.
    pub fn with(&'static self, values: &[&str]) -> S {
        self.visit(values, S::clone)
    }

    /// Removes all series. Call it before setting the series of objects that come and go.
    pub fn clear(&self) {
        if let Some(series) = self.series.get() {
            series.write().clear();
        }
    }

    /// Calls `visit` with the series that has these label values, and creates that series if
    /// necessary.
    fn visit<Output>(&'static self, values: &[&str], visit: impl FnOnce(&S) -> Output) -> Output {
        thread_local!(static KEY: RefCell<String> = const { RefCell::new(String::new()) });
        debug_assert_eq!(
            values.len(),
            self.labels.len(),
            "the labels of {}",
            self.name
        );
        let all = self.series.get_or_init(|| {
            IN_USE.lock().push(self);
            RwLock::default()
        });
        KEY.with_borrow_mut(|key| {
            join(key, values);
            if let Some(series) = all.read().get(key.as_str()) {
                return visit(series);
            }
            let mut all = all.write();
            if all.len() >= MAX_SERIES {
                join(key, &vec![OVERFLOW; values.len()]);
            }
            visit(
                all.entry(key.as_str().into())
                    .or_insert_with(|| S::start(self.buckets)),
            )
        })
    }
}

/// Overwrites `key` with the lookup key for these label values.
fn join(key: &mut String, values: &[&str]) {
    key.clear();
    for value in values {
        // With a separator in a value, two keys could come out as the same labels, which spoils the
        // whole page.
        key.push_str(
            if value
                .as_bytes()
                .iter()
                .any(|byte| char::from(*byte) == SEPARATOR)
            {
                OVERFLOW
            } else {
                value
            },
        );
        key.push(SEPARATOR);
    }
}

impl Counters {
    pub const fn new(
        name: &'static str,
        help: &'static str,
        labels: &'static [&'static str],
    ) -> Self {
        Self {
            name,
            help,
            labels,
            buckets: Buckets::Listed(&[]),
            series: OnceLock::new(),
        }
    }

    pub fn inc(&'static self, values: &[&str]) {
        self.add(values, 1);
    }

    pub fn add(&'static self, values: &[&str], amount: u64) {
        self.visit(values, |counter| counter.inc_by(amount));
    }
}

impl Gauges {
    pub const fn new(
        name: &'static str,
        help: &'static str,
        labels: &'static [&'static str],
    ) -> Self {
        Self {
            name,
            help,
            labels,
            buckets: Buckets::Listed(&[]),
            series: OnceLock::new(),
        }
    }

    pub fn set(&'static self, values: &[&str], value: f64) {
        self.visit(values, |gauge| gauge.set(value));
    }

    /// Increments the gauge, and returns a guard that decrements it when dropped.
    pub fn hold(&'static self, values: &[&str]) -> Held {
        let gauge = self.with(values);
        gauge.inc();
        Held(gauge)
    }
}

/// A guard that decrements its gauge when dropped.
pub struct Held(Gauge);

impl Drop for Held {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Histograms {
    pub const fn new(
        name: &'static str,
        help: &'static str,
        labels: &'static [&'static str],
        buckets: Buckets,
    ) -> Self {
        Self {
            name,
            help,
            labels,
            buckets,
            series: OnceLock::new(),
        }
    }

    pub fn observe(&'static self, values: &[&str], value: f64) {
        self.visit(values, |histogram| histogram.observe(value));
    }

    /// Records a duration in the histogram, in seconds.
    pub fn time(&'static self, values: &[&str], taken: Duration) {
        self.observe(values, taken.as_secs_f64());
    }
}

/// Lets metrics with different types of series be listed and encoded together.
trait Encode: Sync {
    fn name(&self) -> &'static str;

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result;
}

impl<S: Series> Encode for Vector<S> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let Some(all) = self.series.get() else {
            return Ok(());
        };
        // The series are copied, so that a request with a new label set does not wait for the page.
        let mut all: Vec<(Box<str>, S)> = all
            .read()
            .iter()
            .map(|(key, one)| (key.clone(), one.clone()))
            .collect();
        all.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        match all.as_slice() {
            [] => return Ok(()),
            [(_, only)] if self.labels.is_empty() => {
                return only.write(encoder.encode_descriptor(
                    self.name,
                    self.help,
                    None,
                    S::TYPE,
                )?);
            }
            _ => {}
        }
        let mut family = encoder.encode_descriptor(self.name, self.help, None, S::TYPE)?;
        for (key, series) in &all {
            let mut labels: Vec<(&str, &str)> = self
                .labels
                .iter()
                .copied()
                .zip(key.split(SEPARATOR))
                .collect();
            labels.sort_unstable();
            series.write(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}

/// A collector that encodes all metrics in use, sorted by name.
#[derive(Debug)]
pub(super) struct InUse;

impl Collector for InUse {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut all = IN_USE.lock().clone();
        all.sort_unstable_by_key(|vector| vector.name());
        all.into_iter()
            .try_for_each(|vector| vector.encode(&mut encoder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;

    fn lines_of(name: &str) -> Vec<String> {
        Metrics::new("test")
            .text()
            .lines()
            .filter(|line| line.contains(name))
            .map(str::to_owned)
            .collect()
    }

    #[test]
    fn names_are_whole_and_labels_are_sorted_and_escaped() {
        static EVICTIONS: Counters = Counters::new("test_evictions", "Help", &["zone", "cause"]);
        static SIZES: Histograms =
            Histograms::new("test_sizes", "Help", &[], Buckets::Exponential(1.0, 2.0, 2));
        static OPEN: Gauges = Gauges::new("test_open", "Help", &[]);
        assert!(lines_of("test_evictions").is_empty());
        EVICTIONS.add(&["a\"\n", ""], 2);
        let sample = r#"test_evictions{cause="",zone="a\"\n"} 2"#;
        assert_eq!(
            lines_of("test_evictions"),
            [
                "# HELP test_evictions Help",
                "# TYPE test_evictions counter",
                sample
            ]
        );
        SIZES.observe(&[], 2.0);
        assert!(lines_of("test_sizes").contains(&r#"test_sizes_bucket{le="2.0"} 1"#.to_owned()));
        let held = OPEN.hold(&[]);
        assert_eq!(lines_of("test_open")[2], "test_open 1");
        drop(held);
        assert_eq!(lines_of("test_open")[2], "test_open 0");
    }

    #[test]
    fn series_are_bounded_and_nothing_is_lost() {
        static MANY: Counters = Counters::new("test_many_total", "Help", &["name"]);
        (0..MAX_SERIES + 10).for_each(|number| MANY.inc(&[&number.to_string()]));
        let lines = lines_of("test_many_total{");
        assert_eq!(lines.len(), MAX_SERIES + 1);
        assert!(lines.contains(&r#"test_many_total{name="other"} 10"#.to_owned()));
    }
}
