//! What the server counts, beside the frame's own metrics.

pub mod admission;
pub mod requests;

use std::sync::Arc;

use apiserver_registry::Verb;
use keelson_process::metrics::Metrics as Registry;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

#[derive(Debug, Clone, Hash, PartialEq, Eq, EncodeLabelSet)]
struct Outcome {
    verb: &'static str,
    code: u16,
}

#[derive(Debug, Clone, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ByVerb {
    verb: &'static str,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    requests: Family<Outcome, Counter>,
    seconds: Arc<[Histogram]>,
}

const VERBS: &[Verb] = Verb::ALL;
const SECONDS: [f64; 12] = [
    0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 30.0,
];

impl Metrics {
    pub fn new(registry: &Registry) -> Metrics {
        let seconds: Family<ByVerb, Histogram, fn() -> Histogram> =
            Family::new_with_constructor(|| Histogram::new(SECONDS));
        let by_verb = |verb: &Verb| seconds.get_or_create(&ByVerb { verb: verb.name() }).clone();
        let histograms = VERBS.iter().map(by_verb).collect();
        registry.register(
            "request_seconds",
            "Request latency in seconds; for a watch, until it starts",
            seconds,
        );
        Metrics {
            requests: registry.register(
                "requests",
                "Number of completed requests",
                Family::default(),
            ),
            seconds: histograms,
        }
    }

    pub fn answered(&self, verb: Verb, code: u16, seconds: f64) {
        self.requests
            .get_or_create(&Outcome {
                verb: verb.name(),
                code,
            })
            .inc();
        if let Some(index) = VERBS.iter().position(|known| *known == verb) {
            self.seconds[index].observe(seconds);
        }
    }
}
