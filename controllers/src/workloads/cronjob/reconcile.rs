//! One round for one CronJob: start the Job that is due, drop old ones, report.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Informer, index};
use keelson_client::{Client, DeleteOptions, ObjectKey, Propagation, reference};
use keelson_process::metrics::{Buckets, Histograms};

use super::plan::{self, Plan};
use crate::framework::{Context, Error, Reconciler, patching};
use crate::objects::meta;
use crate::workloads::job;

pub struct CronJobs {
    client: Client,
    crons: Informer<CronJob>,
    jobs: Informer<Job>,
    events: EventRecorder,
}

impl CronJobs {
    pub fn new(context: &Context) -> Self {
        Self {
            client: context.client.clone(),
            crons: context.informer(),
            jobs: context.informer(),
            events: context.events("cronjob-controller"),
        }
    }

    /// The CronJob as its Jobs know it: the cache may be behind what this controller itself wrote.
    async fn current(
        &self,
        key: &ObjectKey,
        jobs: &[Arc<Job>],
    ) -> Result<Option<Arc<CronJob>>, Error> {
        let Some(cron) = self.crons.get_key(key) else {
            return Ok(None);
        };
        let active = active(&cron);
        let is_known = |job: &Arc<Job>| active.iter().any(|one| one.uid == job.metadata.uid);
        if jobs
            .iter()
            .all(|job| job::finished(job).is_some() || is_known(job))
        {
            return Ok(Some(cron));
        }
        Ok(self
            .client
            .namespaced::<CronJob>(&key.namespace)
            .find(&key.name)
            .await?
            .map(Arc::new))
    }

    /// The uids of active Jobs that are gone. The cache may not show a young one yet, so the API
    /// server is asked.
    async fn missing(&self, cron: &CronJob, jobs: &[Arc<Job>]) -> Result<HashSet<String>, Error> {
        let api = self
            .client
            .namespaced::<Job>(meta::namespace(&cron.metadata));
        let mut missing = HashSet::new();
        for one in active(cron)
            .iter()
            .filter(|one| !jobs.iter().any(|job| job.metadata.uid == one.uid))
        {
            if api
                .find(one.name.as_deref().unwrap_or_default())
                .await?
                .is_none()
            {
                missing.extend(one.uid.clone());
            }
        }
        Ok(missing)
    }

    async fn delete(&self, about: &ObjectReference, name: &str, uid: &str) -> Result<(), Error> {
        let api = self
            .client
            .namespaced::<Job>(about.namespace.as_deref().unwrap_or_default());
        let options = DeleteOptions::of_uid(uid).propagation(Propagation::Background);
        match api.delete(name, &options).await {
            Ok(()) => self
                .events
                .normal(about, "SuccessfulDelete", format!("Deleted job {name}")),
            Err(error) if error.is_not_found() || error.is_conflict() => {}
            Err(error) => {
                self.events
                    .warning(about, "FailedDelete", format!("Deleted job: {error}"));
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Makes the Job of a run. Its name tells the time, so an earlier round may have made it.
    async fn start(
        &self,
        cron: &CronJob,
        about: &ObjectReference,
        wanted: &Job,
    ) -> Result<Option<Job>, Error> {
        let api = self
            .client
            .namespaced::<Job>(meta::namespace(&cron.metadata));
        match api.create(wanted).await {
            Ok(job) => {
                let message = format!("Created job {}", meta::name(&job.metadata));
                self.events.normal(about, "SuccessfulCreate", message);
                Ok(Some(job))
            }
            Err(error) if error.is_already_exists() => {
                let job = api.get(meta::name(&wanted.metadata)).await?;
                let is_ours = meta::controller_of(&job.metadata)
                    .is_some_and(|owner| owner.uid == meta::uid(&cron.metadata));
                Ok(is_ours.then_some(job))
            }
            Err(error) if error.is_namespace_terminating() => Err(error.into()),
            Err(error) => {
                self.events.warning(
                    about,
                    "FailedCreate",
                    format!("Error creating job: {error}"),
                );
                Err(error.into())
            }
        }
    }
}

static CREATION_SKEW: Histograms = Histograms::new(
    "cronjob_controller_job_creation_skew_duration_seconds",
    "How long after its scheduled time a Job was created",
    &[],
    Buckets::Exponential(1.0, 2.0, 10),
);

fn active(cron: &CronJob) -> &[ObjectReference] {
    cron.status
        .as_ref()
        .and_then(|status| status.active.as_deref())
        .unwrap_or_default()
}

impl Reconciler for CronJobs {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let jobs = match self.crons.get_key(key) {
            Some(cron) => self.jobs.by_index(index::OWNER, meta::uid(&cron.metadata)),
            None => return Ok(None),
        };
        let Some(cron) = self.current(key, &jobs).await? else {
            return Ok(None);
        };
        let missing = self.missing(&cron, &jobs).await?;
        let Plan {
            mut status,
            surplus,
            replaced,
            start,
            requeue_after,
            events,
        } = plan::plan(&cron, &jobs, &missing, Timestamp::now());
        let about = reference(cron.as_ref());
        for (event_type, reason, message) in events {
            self.events.event(&about, event_type, reason, message);
        }
        for job in replaced {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            self.delete(&about, &text(&job.name), &text(&job.uid))
                .await?;
        }
        if let Some((due, wanted)) = start
            && let Some(job) = self.start(&cron, &about, &wanted).await?
        {
            let created = job
                .metadata
                .creation_timestamp
                .as_ref()
                .map_or(due, |time| time.0);
            CREATION_SKEW.observe(&[], created.duration_since(due).as_secs_f64());
            status.active.get_or_insert_default().push(reference(&job));
            status.last_schedule_time = Some(meta::time(due));
        }
        patching::write_status(&self.client, &*cron, cron.status.as_ref(), &status).await?;
        for job in surplus {
            self.delete(&about, meta::name(&job.metadata), meta::uid(&job.metadata))
                .await?;
        }
        Ok(requeue_after)
    }
}
