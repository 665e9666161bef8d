//! The Job controller's stable metrics.

use std::time::Duration;

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use keelson_process::metrics::{Buckets, Counters, Histograms};

use super::plan::{End, Order};

const OF_SYNC: &[&str] = &["action", "completion_mode", "result"];
static SYNCS: Counters = Counters::new("job_controller_job_syncs_total", "Syncs of Jobs", OF_SYNC);
static SYNC_SECONDS: Histograms = Histograms::new(
    "job_controller_job_sync_duration_seconds",
    "How long the sync of a Job took",
    OF_SYNC,
    Buckets::Exponential(0.004, 2.0, 15),
);
static JOBS: Counters = Counters::new(
    "job_controller_jobs_finished_total",
    "Jobs that finished",
    &["completion_mode", "reason", "result"],
);
static PODS: Counters = Counters::new(
    "job_controller_job_pods_finished_total",
    "Pods of Jobs that finished and were counted",
    &["completion_mode", "result"],
);

/// The action of a sync that waits to see its own earlier writes.
pub const RECONCILING: &str = "reconciling";
pub const TRACKING: &str = "tracking";

fn mode(spec: Option<&JobSpec>) -> &str {
    spec.and_then(|spec| spec.completion_mode.as_deref())
        .unwrap_or("NonIndexed")
}

pub fn action(order: &Order) -> &'static str {
    match order {
        Order::None | Order::Wait(_) => TRACKING,
        Order::Create(_) => "pods_created",
        Order::Delete(_) => "pods_deleted",
    }
}

pub fn synced(job: &Job, action: &str, succeeded: bool, taken: Duration) {
    let labels = [
        action,
        mode(job.spec.as_ref()),
        if succeeded { "success" } else { "error" },
    ];
    SYNCS.inc(&labels);
    SYNC_SECONDS.time(&labels, taken);
}

/// A new status was stored.
pub fn stored(before: &Job, after: &Job) {
    let counts = |job: &Job| {
        job.status
            .as_ref()
            .map_or([None; 2], |status| [status.succeeded, status.failed])
    };
    for ((old, new), result) in counts(before)
        .into_iter()
        .zip(counts(after))
        .zip(["succeeded", "failed"])
    {
        let more = new.unwrap_or(0).saturating_sub(old.unwrap_or(0));
        PODS.add(
            &[mode(after.spec.as_ref()), result],
            u64::try_from(more).unwrap_or(0),
        );
    }
}

pub fn finished(spec: &JobSpec, end: &End) {
    JOBS.inc(&[
        mode(Some(spec)),
        &end.reason,
        if end.succeeded { "succeeded" } else { "failed" },
    ]);
}
