//! How long admission takes, under kube-apiserver's names.

use std::time::Instant;

use keelson_process::metrics::{Buckets, Histograms};

const SECONDS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 25.0];
const LOCAL_SECONDS: Buckets = Buckets::Listed(SECONDS.split_at(6).0);
const LABELS: &[&str] = &["name", "operation", "type", "rejected"];

static STEPS: Histograms = Histograms::new(
    "apiserver_admission_step_admission_duration_seconds",
    "Latency of all mutating, or all validating, admission plugins",
    LABELS.split_at(1).1,
    LOCAL_SECONDS,
);
static PLUGINS: Histograms = Histograms::new(
    "apiserver_admission_controller_admission_duration_seconds",
    "Latency of an admission plugin",
    LABELS,
    LOCAL_SECONDS,
);
static WEBHOOKS: Histograms = Histograms::new(
    "apiserver_admission_webhook_admission_duration_seconds",
    "Latency of an admission webhook",
    LABELS,
    Buckets::Listed(SECONDS),
);

/// Times one step of admission. The step is recorded when this is dropped.
pub(crate) struct Step {
    operation: &'static str,
    kind: &'static str,
    began: Instant,
    /// When the last plugin ended.
    last: Instant,
    is_rejected: bool,
}

fn text(flag: bool) -> &'static str {
    if flag { "true" } else { "false" }
}

impl Step {
    pub fn begin(operation: &'static str, is_mutating: bool) -> Step {
        let began = Instant::now();
        Step {
            operation,
            kind: if is_mutating { "admit" } else { "validate" },
            began,
            last: began,
            is_rejected: false,
        }
    }

    /// A plugin has ended with this outcome, which is handed back.
    pub fn plugin<Error>(&mut self, name: &str, outcome: Result<(), Error>) -> Result<(), Error> {
        let now = Instant::now();
        let taken = now - std::mem::replace(&mut self.last, now);
        self.is_rejected = outcome.is_err();
        PLUGINS.time(
            &[name, self.operation, self.kind, text(self.is_rejected)],
            taken,
        );
        if name.ends_with("Webhook") {
            super::requests::waited(taken);
        }
        outcome
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        STEPS.time(
            &[self.operation, self.kind, text(self.is_rejected)],
            self.last - self.began,
        );
    }
}

pub fn webhook(name: &str, operation: &str, is_mutating: bool, is_rejected: bool, began: Instant) {
    let kind = if is_mutating { "admit" } else { "validating" };
    WEBHOOKS.time(&[name, operation, kind, text(is_rejected)], began.elapsed());
}
