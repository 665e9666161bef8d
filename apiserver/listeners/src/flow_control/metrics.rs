//! The metrics of API Priority and Fairness, under upstream's names and labels.

use std::sync::Arc;

use prometheus_client::metrics::{
    counter::Counter, family::Family, gauge::Gauge, histogram::Histogram,
};
use prometheus_client::registry::Registry;

const SECONDS: [f64; 13] = [
    0.0, 0.005, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 15.0, 30.0,
];
const REASONS: [&str; 4] = ["queue-full", "concurrency-limit", "time-out", "cancelled"];

type Labels = Vec<(&'static str, String)>;
type Histograms = Family<Labels, Histogram, fn() -> Histogram>;

pub(super) struct Metrics {
    dispatched: Family<Labels, Counter>,
    rejected: Family<Labels, Counter>,
    in_queue: Family<Labels, Gauge>,
    executing: Family<Labels, Gauge>,
    executing_seats: Family<Labels, Gauge>,
    wait: Histograms,
    nominal_seats: Family<Labels, Gauge>,
    current_seats: Family<Labels, Gauge>,
}

/// The series of one FlowSchema, looked up once.
pub(super) struct Series {
    labels: Labels,
    all: Arc<Metrics>,
    pub dispatched: Counter,
    pub in_queue: Gauge,
    pub executing: Gauge,
    pub executing_seats: Gauge,
    pub waited: Histogram,
}

impl Metrics {
    pub fn new(registry: &mut Registry) -> Arc<Metrics> {
        let metrics = Metrics {
            dispatched: Family::default(),
            rejected: Family::default(),
            in_queue: Family::default(),
            executing: Family::default(),
            executing_seats: Family::default(),
            wait: Family::new_with_constructor(|| Histogram::new(SECONDS)),
            nominal_seats: Family::default(),
            current_seats: Family::default(),
        };
        let registry = registry.sub_registry_with_prefix("apiserver_flowcontrol");
        registry.register(
            "dispatched_requests",
            "Requests that were executed",
            metrics.dispatched.clone(),
        );
        registry.register(
            "rejected_requests",
            "Requests that were rejected",
            metrics.rejected.clone(),
        );
        let help = "Time that a request waited in a queue";
        registry.register("request_wait_duration_seconds", help, metrics.wait.clone());
        for (name, help, gauges) in [
            (
                "current_inqueue_requests",
                "Requests that wait in a queue",
                &metrics.in_queue,
            ),
            (
                "current_executing_requests",
                "Requests that are executing",
                &metrics.executing,
            ),
            (
                "current_executing_seats",
                "Seats that executing requests occupy",
                &metrics.executing_seats,
            ),
            (
                "nominal_limit_seats",
                "Seats that a priority level has without borrowing",
                &metrics.nominal_seats,
            ),
            (
                "current_limit_seats",
                "Seats that a priority level has with those that it borrows",
                &metrics.current_seats,
            ),
        ] {
            registry.register(name, help, gauges.clone());
        }
        Arc::new(metrics)
    }

    pub fn series(self: &Arc<Metrics>, schema: &str, level: &str) -> Series {
        let labels = vec![
            ("flow_schema", schema.to_owned()),
            ("priority_level", level.to_owned()),
        ];
        Series {
            dispatched: self.dispatched.get_or_create_owned(&labels),
            in_queue: self.in_queue.get_or_create_owned(&labels),
            executing: self.executing.get_or_create_owned(&labels),
            executing_seats: self.executing_seats.get_or_create_owned(&labels),
            waited: self
                .wait
                .get_or_create_owned(&with(&labels, "execute", "true")),
            all: self.clone(),
            labels,
        }
    }

    pub fn set_limits(&self, level: &str, nominal: u32, borrowed: u32) {
        self.nominal_seats
            .get_or_create(&of_level(level))
            .set(nominal.into());
        self.current_seats
            .get_or_create(&of_level(level))
            .set(i64::from(nominal) + i64::from(borrowed));
    }

    pub fn forget_level(&self, level: &str) {
        self.nominal_seats.remove(&of_level(level));
        self.current_seats.remove(&of_level(level));
    }
}

impl Series {
    pub fn count_rejection(&self, reason: &str, waited_seconds: f64) {
        self.all
            .rejected
            .get_or_create(&with(&self.labels, "reason", reason))
            .inc();
        self.all
            .wait
            .get_or_create(&with(&self.labels, "execute", "false"))
            .observe(waited_seconds);
    }

    /// Removes the series from the page, once their FlowSchema is gone.
    pub fn forget(&self) {
        let all = &self.all;
        all.dispatched.remove(&self.labels);
        for gauges in [&all.in_queue, &all.executing, &all.executing_seats] {
            gauges.remove(&self.labels);
        }
        for reason in REASONS {
            all.rejected.remove(&with(&self.labels, "reason", reason));
        }
        for executed in ["true", "false"] {
            all.wait.remove(&with(&self.labels, "execute", executed));
        }
    }
}

fn of_level(level: &str) -> Labels {
    vec![("priority_level", level.to_owned())]
}

fn with(labels: &Labels, name: &'static str, value: &str) -> Labels {
    labels
        .iter()
        .cloned()
        .chain([(name, value.to_owned())])
        .collect()
}
