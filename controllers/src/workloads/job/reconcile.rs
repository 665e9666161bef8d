//! One round for one Job: make and delete its pods, count those that ended, tell how it is.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{Client, ObjectKey, Patch, reference, trace};
use keelson_process::traced;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;
use tracing::Instrument;

use super::facts::{self, Facts, View};
use super::memory::Memory;
use super::plan::{self, End, Order};
use super::{count, finished, metrics, pod};
use crate::framework::expectations::requeue_after;
use crate::framework::{Context, Error, Reconciler, patching};
use crate::objects::{Pod, meta, pods};
use crate::workloads::claims;
use crate::workloads::podcontrol::PodControl;
use crate::workloads::replicaset::plan::saturating_i32;

/// The name by which a Job can say that it is this controller's.
const MANAGER: &str = "kubernetes.io/job-controller";

/// Finalizers of one Job that are removed at once.
const CONCURRENCY: usize = 32;

/// Whether no other controller is named for the Job.
pub fn is_ours(job: &Job) -> bool {
    job.spec
        .as_ref()
        .and_then(|spec| spec.managed_by.as_deref())
        .is_none_or(|manager| manager == MANAGER)
}

pub struct Jobs {
    client: Client,
    jobs: Informer<Job>,
    pods: Informer<Pod>,
    events: EventRecorder,
    pub control: PodControl,
    memories: Mutex<HashMap<ObjectKey, Memory>>,
}

/// Removes the finalizer that holds a pod until it is counted.
pub async fn release(client: &Client, pod: &Pod) -> Result<(), keelson_client::Error> {
    let patch = json!({"metadata": {
        "$deleteFromPrimitiveList/finalizers": [pod::FINALIZER],
        "uid": meta::uid(&pod.metadata),
    }});
    let api = client.namespaced::<Pod>(meta::namespace(&pod.metadata));
    match api
        .patch(meta::name(&pod.metadata), &Patch::Strategic(patch))
        .await
    {
        // Gone, or another pod of the name.
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// The pods of a Job after an order: how many there are, and what went wrong.
#[derive(Default)]
struct After {
    active: usize,
    terminating: usize,
    ready: usize,
    wait: Option<Duration>,
    failure: Option<keelson_client::Error>,
}

impl Jobs {
    pub fn new(context: &Context) -> Self {
        let events = context.events("job-controller");
        Self {
            client: context.client.clone(),
            jobs: context.informer(),
            pods: context.informer(),
            control: PodControl::new(&context.client, events.clone()),
            events,
            memories: Mutex::default(),
        }
    }

    /// Lets pods go. Returns the uids of those that are not held any more, and the first failure.
    async fn release_all(
        &self,
        memory: &mut Memory,
        pods: Vec<Arc<Pod>>,
    ) -> (HashSet<String>, Option<keelson_client::Error>) {
        let release = |pod: Arc<Pod>| async move { (release(&self.client, &pod).await, pod) };
        let releases: Vec<_> = pods.into_iter().map(release).collect();
        let outcomes: Vec<_> = futures::stream::iter(releases)
            .buffer_unordered(CONCURRENCY)
            .collect()
            .await;
        let (mut gone, mut failure) = (HashSet::new(), None);
        for (outcome, pod) in outcomes {
            match outcome {
                Ok(()) => drop(gone.insert(meta::uid(&pod.metadata).to_owned())),
                Err(error) => drop(failure.get_or_insert(error)),
            }
        }
        memory.released.extend(gone.iter().cloned());
        (gone, failure)
    }

    async fn delete(
        &self,
        name: &str,
        about: &ObjectReference,
        facts: &Facts,
        pods: Vec<Arc<Pod>>,
    ) -> After {
        let ready = pods.iter().filter(|pod| pods::is_ready(pod)).count();
        let outcome = self.control.delete(name, about, pods).await;
        After {
            active: facts.active.len() - outcome.done,
            terminating: facts.terminating + outcome.done,
            ready: facts.ready.saturating_sub(ready.min(outcome.done)),
            wait: None,
            failure: outcome.failure,
        }
    }

    async fn carry_out(
        &self,
        key: &ObjectKey,
        memory: &mut Memory,
        about: &ObjectReference,
        facts: &Facts,
        order: Order,
    ) -> After {
        let name = key.to_string();
        let unchanged = After {
            active: facts.active.len(),
            terminating: facts.terminating,
            ready: facts.ready,
            ..After::default()
        };
        match order {
            Order::None => unchanged,
            Order::Wait(rest) => After {
                wait: Some(rest),
                ..unchanged
            },
            Order::Create(pods) => {
                let outcome = self.control.create(&name, about, pods).await;
                After {
                    active: facts.active.len() + outcome.done,
                    failure: outcome.failure,
                    ..unchanged
                }
            }
            Order::Delete(pods) => match self.release_all(memory, pods.clone()).await {
                (_, None) => self.delete(&name, about, facts, pods).await,
                (_, failure) => After {
                    failure,
                    ..unchanged
                },
            },
        }
    }

    /// Stores a status, and responds with the Job as it is then.
    async fn store(
        &self,
        job: Arc<Job>,
        status: &JobStatus,
    ) -> Result<Arc<Job>, keelson_client::Error> {
        if Some(status) == job.status.as_ref() {
            return Ok(job);
        }
        let patch = patching::status(
            job.status.as_ref(),
            status,
            job.metadata.resource_version.as_deref(),
        );
        let api = self
            .client
            .namespaced::<Job>(meta::namespace(&job.metadata));
        let stored = api.patch_status(meta::name(&job.metadata), &patch).await?;
        metrics::stored(&job, &stored);
        Ok(Arc::new(stored))
    }

    fn tell_of_pause(&self, about: &ObjectReference, view: &View<'_>, status: &mut JobStatus) {
        let now = view.now;
        if view.is_suspended() {
            if count::set_condition(
                status,
                "Suspended",
                true,
                "JobSuspended",
                "Job suspended",
                now,
            ) {
                self.events.normal(about, "Suspended", "Job suspended");
                status.start_time = None;
            }
        } else if count::set_condition(status, "Suspended", false, "JobResumed", "Job resumed", now)
        {
            self.events.normal(about, "Resumed", "Job resumed");
            // A deadline counts the time that the Job is active without a pause.
            status.start_time = Some(meta::time(now));
        }
    }

    fn tell_of_end(&self, about: &ObjectReference, spec: &JobSpec, status: &JobStatus, end: &End) {
        metrics::finished(spec, end);
        if !end.succeeded {
            return self.events.warning(about, &end.reason, end.message.clone());
        }
        if spec
            .completions
            .is_some_and(|needed| status.succeeded.unwrap_or(0) > needed)
        {
            let message = "Too many succeeded pods running after completion count reached";
            self.events.warning(about, "TooManySucceededPods", message);
        }
        self.events.normal(about, "Completed", "Job completed");
    }

    /// Stores what was counted, lets the counted pods go, and concludes if nothing is left.
    async fn count(
        &self,
        memory: &mut Memory,
        view: &View<'_>,
        facts: &Facts,
        end: Option<&End>,
        job: Arc<Job>,
        mut status: JobStatus,
    ) -> Result<(), Error> {
        let mut held: HashSet<String> = view
            .pods
            .iter()
            .filter(|pod| view.is_tracked(pod))
            .map(|pod| meta::uid(&pod.metadata).to_owned())
            .collect();
        count::settle(&mut status, |uid| held.contains(uid));
        let (released, is_complete) = count::enter(view, facts, end, &mut status);
        if let Some(end) = end {
            count::set_condition(
                &mut status,
                end.conditions().0,
                true,
                &end.reason,
                &end.message,
                view.now,
            );
        }
        let job = self.store(job, &status).await?;
        memory.note_stored(&job);
        let (gone, failure) = self.release_all(memory, released).await;
        held.retain(|uid| !gone.contains(uid));
        count::settle(&mut status, |uid| held.contains(uid));
        let end = end.filter(|_| is_complete && failure.is_none());
        let concluded = end.filter(|end| count::conclude(&mut status, end, view.now));
        let job = self.store(job, &status).await?;
        memory.note_stored(&job);
        if is_complete && failure.is_none() && memory.is_ahead_of(view.job) {
            memory.counted_at = Some(Instant::now());
        }
        if let Some(end) = concluded {
            self.tell_of_end(&reference(job.as_ref()), view.spec, &status, end);
        }
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    }
}

impl Reconciler for Jobs {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let kept = self.memories.lock().remove(key);
        let Some(job) = self
            .jobs
            .get_key(key)
            .filter(|job| is_ours(job) && finished(job).is_none())
        else {
            return Ok(None);
        };
        let mut memory = Memory::of(&job, kept);
        let (began, mut action) = (Instant::now(), metrics::RECONCILING);
        let outcome = match memory.rest_of_pause() {
            Some(rest) => Ok(Some(rest)),
            // The Job is queued when the cache gets its status.
            None if memory.is_ahead_of(&job) => Ok(None),
            None => self.round(key, job.clone(), &mut memory, &mut action).await,
        };
        metrics::synced(&job, action, outcome.is_ok(), began.elapsed());
        self.memories.lock().insert(key.clone(), memory);
        outcome
    }
}

impl Jobs {
    async fn round(
        &self,
        key: &ObjectKey,
        job: Arc<Job>,
        memory: &mut Memory,
        action: &mut &str,
    ) -> Result<Option<Duration>, Error> {
        let Some((spec, selector)) = job
            .spec
            .as_ref()
            .and_then(|spec| Some((spec, spec.selector.as_ref()?)))
        else {
            return Ok(None);
        };
        let ready_to_plan = self.control.expectations.satisfied(&key.to_string());
        let pods =
            claims::claim(&self.client, &self.pods, job.as_ref(), selector, |_| true).await?;
        memory.observe(spec, &pods);
        let (released, now) = (memory.released.clone(), Timestamp::now());
        let view = View {
            job: &job,
            spec,
            pods: &pods,
            released: &released,
            backoff: memory.backoff(now),
            now,
        };
        let facts = facts::gather(&view);
        let about = reference(job.as_ref());
        let mut status = job.status.clone().unwrap_or_default();
        if !view.is_suspended() {
            status
                .start_time
                .get_or_insert_with(|| meta::time(view.now));
        }
        let mut end = plan::end(&view, &facts);
        let after = if end.is_some() {
            *action = metrics::TRACKING;
            let after = self
                .delete(&key.to_string(), &about, &facts, facts.active.clone())
                .await;
            // There may be pods that are not gone, or not even seen.
            end = end.filter(|_| after.active == 0 && ready_to_plan);
            after
        } else {
            let is_managed = ready_to_plan && job.metadata.deletion_timestamp.is_none();
            let order = if is_managed {
                plan::order(&view, &facts)
            } else {
                Order::None
            };
            *action = if ready_to_plan {
                metrics::action(&order)
            } else {
                metrics::RECONCILING
            };
            let span = match order {
                Order::None | Order::Wait(_) => tracing::Span::none(),
                _ => trace::continued(&job.metadata, || traced!("job sync", job = %key)),
            };
            let after = self
                .carry_out(key, memory, &about, &facts, order)
                .instrument(span)
                .await;
            end = plan::completion(&view, &facts, after.active);
            if end.is_none() && is_managed {
                self.tell_of_pause(&about, &view, &mut status);
            }
            after
        };
        status.active = Some(saturating_i32(after.active)).filter(|count| *count != 0);
        status.ready = Some(saturating_i32(after.ready));
        status.terminating = Some(saturating_i32(after.terminating));
        // A pod keeps its finalizer until it is counted, so a delay loses nothing. After a failure,
        // the next round may be far off.
        let may_wait = end.is_none() && after.failure.is_none();
        let count_delay = memory
            .count_delay(&job, &status, Instant::now())
            .filter(|_| may_wait);
        if count_delay.is_none() {
            self.count(memory, &view, &facts, end.as_ref(), job.clone(), status)
                .await?;
        }
        let next_round = [plan::until_deadline(&view), after.wait, count_delay]
            .into_iter()
            .flatten()
            .min();
        match after.failure {
            Some(failure) => Err(failure.into()),
            None => Ok(requeue_after(ready_to_plan, next_round)),
        }
    }
}
