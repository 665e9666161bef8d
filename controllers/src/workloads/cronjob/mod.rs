//! The CronJob controller: Jobs by the clock.

mod handlers;
mod plan;
mod reconcile;
mod schedule;

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{CronJob, Job};
use keelson_client::informer::Informer;

use crate::framework::{Context, Entry, Shared, entry, follow};
use reconcile::CronJobs;

pub const ENTRY: Entry = Entry {
    name: "cronjob-controller",
    prepare: |options| entry::with(options.concurrency.concurrent_cron_job_syncs, start),
};

impl Shared for CronJob {}

async fn start(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let (crons, jobs): (Informer<CronJob>, Informer<Job>) =
        (context.informer(), context.informer());
    let controller = Arc::new(CronJobs::new(&context));
    tokio::join!(crons.synced(), jobs.synced());
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(ENTRY.name, follow::objects(crons.clone(), queue.clone()));
    context.spawn_vital(ENTRY.name, handlers::follow_jobs(jobs, crons, queue));
}
