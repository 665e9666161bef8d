//! The CronJob controller: Jobs by the clock.

mod handlers;
mod plan;
mod reconcile;
mod schedule;

use std::sync::Arc;

use k8s_openapi::api::batch::v1::{CronJob, Job};
use keelson_client::informer::Informer;

use crate::context::Context;
use crate::entry::{self, Entry};
use crate::follow;
use crate::informers::Shared;
use reconcile::CronJobs;

pub const ENTRY: Entry = Entry {
    name: "cronjob-controller",
    prepare: |options| {
        let workers = options.concurrency.concurrent_cron_job_syncs;
        entry::ready(move |context| async move { start(&context, workers).await })
    },
};

impl Shared for CronJob {}

/// Starts the controller with so many workers.
async fn start(context: &Context, workers: usize) {
    let queue = context.queue();
    let (crons, jobs): (Informer<CronJob>, Informer<Job>) = (context.informer(), context.informer());
    let controller = Arc::new(CronJobs::new(context));
    crons.synced().await;
    jobs.synced().await;
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(ENTRY.name, follow::objects(crons.clone(), queue.clone()));
    context.spawn_vital(ENTRY.name, handlers::follow_jobs(jobs, crons, queue));
}
