//! Which CronJob a change of a Job concerns.

use k8s_openapi::api::batch::v1::{CronJob, Job};
use keelson_client::ObjectKey;
use keelson_client::informer::Informer;
use keelson_client::workqueue::WorkQueue;

use crate::framework::follow;
use crate::objects::meta;

pub async fn follow_jobs(
    jobs: Informer<Job>,
    crons: Informer<CronJob>,
    queue: WorkQueue<ObjectKey>,
) {
    let changed = |_: Option<&Job>, job: &Job| {
        if let Some(owner) =
            meta::controller_of(&job.metadata).filter(|owner| owner.kind == "CronJob")
        {
            queue.add(ObjectKey::new(meta::namespace(&job.metadata), &owner.name));
        }
    };
    follow::changes(&jobs, &crons, &queue, changed).await;
}
