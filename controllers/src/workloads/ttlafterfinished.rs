//! The TTL controller: Jobs that are over go when their time to live is.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use keelson_client::informer::Informer;
use keelson_client::{Client, DeleteOptions, ObjectKey, Propagation};

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::meta;
use crate::workloads::job;

pub const ENTRY: Entry = Entry {
    name: "ttl-after-finished-controller",
    prepare: |options| {
        entry::with(
            options.concurrency.concurrent_ttl_after_finished_syncs,
            start,
        )
    },
};

async fn start(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let jobs: Informer<Job> = context.informer();
    let controller = Arc::new(Reaper {
        client: context.client.clone(),
        jobs: jobs.clone(),
    });
    jobs.synced().await;
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(ENTRY.name, follow::objects(jobs, queue));
}

struct Reaper {
    client: Client,
    jobs: Informer<Job>,
}

/// When the Job is to go, if it is over and has a time to live.
fn expiry(job: &Job) -> Option<Timestamp> {
    let ttl = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let finished = job::finished(job)?.last_transition_time.as_ref()?.0;
    finished
        .checked_add(SignedDuration::from_secs(ttl.into()))
        .ok()
}

impl Reconciler for Reaper {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(job) = self
            .jobs
            .get_key(key)
            .filter(|job| job.metadata.deletion_timestamp.is_none())
        else {
            return Ok(None);
        };
        let Some(expiry) = expiry(&job) else {
            return Ok(None);
        };
        match Duration::try_from(expiry.duration_since(Timestamp::now())) {
            Ok(rest) if !rest.is_zero() => return Ok(Some(rest)),
            _ => {}
        }
        // Only in the version that was evaluated: its time to live may have been prolonged.
        let options = DeleteOptions {
            resource_version: job.metadata.resource_version.clone(),
            ..DeleteOptions::of_uid(meta::uid(&job.metadata)).propagation(Propagation::Foreground)
        };
        match self
            .client
            .namespaced::<Job>(&key.namespace)
            .delete(&key.name, &options)
            .await
        {
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::objects::fixtures::object;

    #[test]
    fn only_what_is_over_expires() {
        let finished = Timestamp::from_second(1000).expect("a time");
        let job = |ttl: Option<i32>, status: &str| {
            let condition = json!({"type": "Failed", "status": status, "lastTransitionTime": meta::time(finished)});
            object::<Job>(
                json!({"spec": {"ttlSecondsAfterFinished": ttl}, "status": {"conditions": [condition]}}),
            )
        };
        let cases = [
            (Some(30), "True", Some(1030)),
            (Some(0), "True", Some(1000)),
            (None, "True", None),
            (Some(30), "False", None),
        ];
        for (ttl, status, expected) in cases {
            assert_eq!(
                expiry(&job(ttl, status)).map(Timestamp::as_second),
                expected,
                "{ttl:?} {status}"
            );
        }
    }
}
