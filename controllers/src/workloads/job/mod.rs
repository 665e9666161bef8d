//! The Job controller: pods that run to their end, counted exactly.

mod count;
pub mod facts;
mod indexes;
mod memory;
mod metrics;
mod orphans;
pub mod plan;
mod pod;
mod policy;
mod reconcile;

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_client::informer::{Informer, InformerOptions, index};

use crate::framework::{Context, Entry, Shared, entry};
use crate::objects::Pod;
use crate::workloads::owners::{self, Workload};
use orphans::Orphans;
use reconcile::Jobs;

pub const ENTRY: Entry = Entry {
    name: "job-controller",
    prepare: |options| entry::with(options.concurrency.concurrent_job_syncs, start),
};

impl Shared for Job {
    /// Indexed by the CronJob that made them.
    fn options() -> InformerOptions<Self> {
        InformerOptions::default().index(index::OWNER, index::controller_uid)
    }
}

impl Workload for Job {
    fn selector(&self) -> Option<&LabelSelector> {
        self.spec.as_ref()?.selector.as_ref()
    }
}

/// The condition by which a Job says that it is over: `Complete` or `Failed`.
pub fn finished(job: &Job) -> Option<&JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions
        .find(|one| matches!(one.type_.as_str(), "Complete" | "Failed") && one.status == "True")
}

async fn start(context: Arc<Context>, workers: usize) {
    let (queue, orphans) = (context.queue(), context.queue());
    let (jobs, pods): (Informer<Job>, Informer<Pod>) = (context.informer(), context.informer());
    let controller = Arc::new(Jobs::new(&context));
    let expectations = controller.control.expectations.clone();
    // Nothing is planned on half a view: the first keys are worked on when both caches are
    // complete.
    tokio::join!(jobs.synced(), pods.synced());
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.start_workers(
        "job-orphan-collector",
        1,
        &orphans,
        Arc::new(Orphans::new(&context)),
    );
    context.spawn_vital(
        ENTRY.name,
        owners::follow_owners(jobs.clone(), queue.clone(), expectations.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        orphans::follow_jobs(jobs.clone(), pods.clone(), orphans.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        orphans::follow_pods(pods.clone(), jobs.clone(), orphans),
    );
    context.spawn_vital(
        ENTRY.name,
        owners::follow_pods(pods, jobs, queue, expectations),
    );
}
