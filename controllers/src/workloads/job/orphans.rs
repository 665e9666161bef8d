//! Pods whose Job is gone or over: nobody will count them, so nothing has to hold them any more.

use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use keelson_client::informer::{Event, Informer, index};
use keelson_client::workqueue::WorkQueue;
use keelson_client::{Cached, Client, ObjectKey};

use super::reconcile::{is_ours, release};
use super::{finished, pod};
use crate::framework::{Context, Error, Reconciler, follow};
use crate::objects::{Pod, meta};

/// The Job that the pod names as its controller.
fn job_of(pod: &Pod) -> Option<(ObjectKey, &str)> {
    let owner = meta::controller_of(&pod.metadata).filter(|owner| owner.kind == "Job")?;
    Some((
        ObjectKey::new(meta::namespace(&pod.metadata), &owner.name),
        &owner.uid,
    ))
}

/// Whether this is the Job with the uid, and somebody may still count its pods.
fn counts(job: &Job, uid: &str) -> bool {
    job.uid() == uid && (finished(job).is_none() || !is_ours(job))
}

pub async fn follow_jobs(jobs: Informer<Job>, pods: Informer<Pod>, queue: WorkQueue<ObjectKey>) {
    let mut changes = jobs.subscribe();
    while let Some(event) = changes.next().await {
        let gone = match event {
            Event::Applied {
                old: Some(old),
                new,
            } if !counts(&new, old.uid()) => old,
            Event::Deleted(job) => job,
            Event::Applied { .. } => continue,
            Event::Resync => {
                let tracked = pods.store();
                tracked
                    .values()
                    .filter(|pod| pod::is_tracked(pod))
                    .for_each(|pod| offer(pod, &jobs, &queue));
                continue;
            }
        };
        for pod in pods
            .by_index(index::OWNER, gone.uid())
            .iter()
            .filter(|pod| pod::is_tracked(pod))
        {
            queue.add(pod.key());
        }
    }
}

pub async fn follow_pods(pods: Informer<Pod>, jobs: Informer<Job>, queue: WorkQueue<ObjectKey>) {
    follow::present(&pods, pod::is_tracked, |pod| offer(pod, &jobs, &queue)).await;
}

/// Queues a pod unless its Job may still count it.
fn offer(pod: &Pod, jobs: &Informer<Job>, queue: &WorkQueue<ObjectKey>) {
    let is_there =
        |(job, uid): (ObjectKey, &str)| jobs.get_key(&job).is_some_and(|job| counts(&job, uid));
    if !job_of(pod).is_some_and(is_there) {
        queue.add(pod.key());
    }
}

pub struct Orphans {
    client: Client,
    pods: Informer<Pod>,
}

impl Orphans {
    pub fn new(context: &Context) -> Self {
        Self {
            client: context.client.clone(),
            pods: context.informer(),
        }
    }
}

impl Reconciler for Orphans {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(pod) = self.pods.get_key(key).filter(|pod| pod::is_tracked(pod)) else {
            return Ok(None);
        };
        // The cache may not show a young Job yet: only the API server knows that there is none.
        if let Some((job, uid)) = job_of(&pod)
            && let Some(present) = self
                .client
                .namespaced::<Job>(&job.namespace)
                .find(&job.name)
                .await?
            && counts(&present, uid)
        {
            return Ok(None);
        }
        release(&self.client, &pod).await?;
        Ok(None)
    }
}
