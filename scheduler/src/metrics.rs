//! What the scheduler counts, under its own names and under kube-scheduler's.

use std::time::Duration;

use keelson_process::metrics::{Buckets, Counters, Gauges, Histograms, Metrics};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use tokio::time::Instant;

use crate::cluster::{Began, PodInfo};

const MILLISECONDS: Buckets = Buckets::Exponential(0.001, 2.0, 15);
static PENDING: Gauges = Gauges::new(
    "scheduler_pending_pods",
    "Pods that wait for a node",
    &["queue"],
);
static ATTEMPTS: Counters = Counters::new(
    "scheduler_schedule_attempts_total",
    "Attempts to schedule a pod",
    &["profile", "result"],
);
static ATTEMPT_SECONDS: Histograms = Histograms::new(
    "scheduler_scheduling_attempt_duration_seconds",
    "How long an attempt took, with its binding",
    &["profile", "result"],
    MILLISECONDS,
);
static ALGORITHM_SECONDS: Histograms = Histograms::new(
    "scheduler_scheduling_algorithm_duration_seconds",
    "How long it took to choose a node, or victims",
    &[],
    MILLISECONDS,
);
static POD_SECONDS: Histograms = Histograms::new(
    "scheduler_pod_scheduling_sli_duration_seconds",
    "From a pod's first attempt to its binding",
    &["attempts"],
    Buckets::Exponential(0.01, 2.0, 20),
);
static POD_ATTEMPTS: Histograms = Histograms::new(
    "scheduler_pod_scheduling_attempts",
    "Attempts that it took to schedule a pod",
    &[],
    Buckets::Exponential(1.0, 2.0, 5),
);
static STEP_SECONDS: Histograms = Histograms::new(
    "scheduler_framework_extension_point_duration_seconds",
    "How long a step of an attempt took",
    &["extension_point", "profile", "status"],
    Buckets::Exponential(0.0001, 2.0, 12),
);
static PREEMPTIONS: Counters = Counters::new(
    "scheduler_preemption_attempts_total",
    "Preemption attempts",
    &[],
);
static VICTIMS: Histograms = Histograms::new(
    "scheduler_preemption_victims",
    "Number of victims of a preemption",
    &[],
    Buckets::Exponential(1.0, 2.0, 7),
);
static INCOMING: Counters = Counters::new(
    "scheduler_queue_incoming_pods_total",
    "Pods that entered a queue",
    &["event", "queue"],
);

/// A step that upstream has an extension point for has ended. Returns when, for the next one.
pub(crate) fn step(name: &str, pod: &PodInfo, status: &str, began: Instant) -> Instant {
    let now = Instant::now();
    STEP_SECONDS.time(&[name, pod.scheduler_name(), status], now - began);
    now
}

pub(crate) fn queued(event: &str, queue: &str) {
    INCOMING.inc(&[event, queue]);
}

/// With the number of victims, if room can be made.
pub(crate) fn preemption(victims: Option<usize>) {
    PREEMPTIONS.inc(&[]);
    victims
        .into_iter()
        .for_each(|victims| VICTIMS.observe(&[], victims as f64));
}

pub(crate) fn bound(pod: &PodInfo, attempts: u32) {
    ended(pod, "scheduled", pod.began.get().copied());
    POD_ATTEMPTS.observe(&[], attempts.into());
    if let Some(began) = pod.began.get() {
        let attempts = if attempts < 15 {
            attempts.to_string()
        } else {
            "15+".to_owned()
        };
        POD_SECONDS.time(&[&attempts], began.first.elapsed());
    }
}

fn ended(pod: &PodInfo, result: &str, began: Option<Began>) {
    let labels = [pod.scheduler_name(), result];
    ATTEMPTS.inc(&labels);
    began
        .into_iter()
        .for_each(|began| ATTEMPT_SECONDS.time(&labels, began.last.elapsed()));
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabel {
    result: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabel {
    queue: &'static str,
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Counts {
    attempts: Family<ResultLabel, Counter>,
    pending: Family<QueueLabel, Gauge>,
    deciding: Histogram,
    pub binding: Histogram,
}

impl Counts {
    pub(crate) fn new(metrics: &Metrics) -> Counts {
        let seconds = || Histogram::new(exponential_buckets(0.000_1, 2.0, 16));
        PREEMPTIONS.with(&[]);
        Counts {
            attempts: metrics.register(
                "schedule_attempts",
                "Number of attempts to schedule a pod, by result",
                Family::default(),
            ),
            pending: metrics.register(
                "pending_pods",
                "Number of pending pods, by queue",
                Family::default(),
            ),
            deciding: metrics.register(
                "deciding_seconds",
                "Seconds taken to choose a node or preemption victims for a pod",
                seconds(),
            ),
            binding: metrics.register(
                "binding_seconds",
                "Seconds taken to bind a pod to its node",
                seconds(),
            ),
        }
    }

    pub(crate) fn attempt(&self, result: &'static str) {
        self.attempts.get_or_create(&ResultLabel { result }).inc();
    }

    /// An attempt whose result is `unschedulable` or `error`.
    pub(crate) fn failed(&self, pod: &PodInfo, result: &'static str, began: Option<Began>) {
        self.attempt(result);
        ended(pod, result, began);
    }

    pub(crate) fn decided(&self, taken: Duration) {
        self.deciding.observe(taken.as_secs_f64());
        ALGORITHM_SECONDS.time(&[], taken);
    }

    /// How many pods each queue holds.
    pub(crate) fn depth(&self, queues: [(&'static str, usize); 4]) {
        for (queue, pods) in queues {
            PENDING.set(&[queue], pods as f64);
            self.pending
                .get_or_create(&QueueLabel { queue })
                .set(i64::try_from(pods).unwrap_or(i64::MAX));
        }
    }
}
