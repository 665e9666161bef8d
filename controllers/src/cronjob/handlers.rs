//! Which CronJob a change of a Job concerns.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use keelson_client::ObjectKey;
use keelson_client::informer::{Event, Informer};
use keelson_client::workqueue::WorkQueue;

use crate::meta;

pub async fn follow_jobs(jobs: Informer<Job>, crons: Informer<CronJob>, queue: WorkQueue<ObjectKey>) {
    let mut changes = jobs.subscribe();
    while let Some(event) = changes.next().await {
        let job = match event {
            Event::Applied { new: job, .. } | Event::Deleted(job) => job,
            Event::Resync => {
                crons.store().iter().for_each(|(key, _)| queue.add(key.clone()));
                continue;
            }
        };
        if let Some(owner) = meta::controller_of(&job.metadata).filter(|owner| owner.kind == "CronJob") {
            queue.add(ObjectKey::new(meta::namespace(&job.metadata), &owner.name));
        }
    }
}
