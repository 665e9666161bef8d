//! Telling the API server what was decided: bindings, conditions, events, victims.
//!
//! All of it runs beside the decisions, with a bound on what is under way at once.

mod claims;
mod words;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

pub(crate) use claims::ClaimWrites;
use k8s_openapi::api::core::v1::{
    Binding, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod,
};
use keelson_client::events::{EventRecorder, EventType};
use keelson_client::{Cached, Client, DeleteOptions, Error, Patch, reference, trace};
use keelson_objects::time;
use keelson_process::supervision::caught;
use keelson_volumes::storage::{BOUND_BY_CONTROLLER, SELECTED_NODE};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tracing::{Instrument, Span};
use words::{limited, status_patch};

use crate::cluster::PodInfo;
use crate::extenders::{self, Advice, Choice, Extender};
use crate::filters::volumes::Plan;
use crate::metrics::Counts;
use crate::preempt::{Candidate, Offer};
use crate::reservations::Written;

/// Requests that are under way at once; one connection carries them all.
const CONCURRENT: usize = 128;

/// Why a pod was not bound.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(crate) struct BindFailure {
    why: String,
    /// There is no such pod any more.
    is_gone: bool,
}

impl BindFailure {
    fn of(error: Error) -> BindFailure {
        BindFailure {
            why: error.to_string(),
            is_gone: error.is_not_found(),
        }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Outcomes {
    client: Client,
    /// An event recorder for each profile.
    recorders: Arc<BTreeMap<Arc<str>, EventRecorder>>,
    slots: Arc<Semaphore>,
    counts: Counts,
}

/// The span of one pod's scheduling, a part of its trace if it has one.
pub(crate) fn span(pod: &PodInfo) -> Span {
    let name = &pod.key;
    trace::continued(
        &pod.pod.metadata,
        || keelson_process::traced!("schedule", pod = %name, node = tracing::field::Empty),
    )
}

impl Outcomes {
    pub(crate) fn new(
        client: Client,
        recorders: BTreeMap<Arc<str>, EventRecorder>,
        counts: Counts,
    ) -> Outcomes {
        let slots = Arc::new(Semaphore::new(CONCURRENT));
        Outcomes {
            client,
            recorders: Arc::new(recorders),
            slots,
            counts,
        }
    }

    /// An event about a pod that this one's scheduling is about, or about the pod itself.
    fn tell(&self, pod: &PodInfo, about: &PodInfo, kind: EventType, reason: &str, message: String) {
        if let Some(recorder) = self.recorders.get(pod.scheduler_name()) {
            let action = match reason {
                "Scheduled" => "Binding",
                "Preempted" => "Preempting",
                _ => "Scheduling",
            };
            recorder.record(
                &about.pod.reference(),
                kind,
                reason,
                Some(action),
                limited(message),
            );
        }
    }

    /// Asks extenders which of the nodes do.
    pub(crate) async fn advice(
        &self,
        extenders: &[Extender],
        pod: &PodInfo,
        nodes: Vec<Choice>,
    ) -> Result<Advice, extenders::Error> {
        extenders::advise(
            extenders,
            pod,
            &extenders::whole(&self.client, pod).await?,
            nodes,
        )
        .await
    }

    /// Asks extenders which victims will do.
    pub(crate) async fn vetted(
        &self,
        extenders: &[Extender],
        pod: &PodInfo,
        offers: Vec<Offer>,
    ) -> Result<Vec<Offer>, extenders::Error> {
        extenders::vet(
            extenders,
            &self.client,
            pod,
            &extenders::whole(&self.client, pod).await?,
            offers,
        )
        .await
    }

    pub(crate) fn extenders_failed(&self, pod: Arc<PodInfo>, why: String) {
        self.say_why(pod, "SchedulerError", why, None);
    }

    /// Binds the pod in the background; `done` learns how it ended.
    pub(crate) fn bind<Done, Ending>(
        &self,
        pod: Arc<PodInfo>,
        node: String,
        binder: Option<Extender>,
        span: Span,
        done: Done,
    ) where
        Done: FnOnce(Result<(), BindFailure>) -> Ending + Send + 'static,
        Ending: Future<Output = ()> + Send,
    {
        let outcomes = self.clone();
        keelson_process::spawn(async move {
            let rejection = |why| BindFailure {
                why,
                is_gone: false,
            };
            let binding = async {
                match binder {
                    None => outcomes
                        .post_binding(&pod, &node)
                        .instrument(span)
                        .await
                        .map_err(BindFailure::of),
                    Some(binder) => binder
                        .bind(&pod, &node)
                        .await
                        .map_err(|error| rejection(error.to_string())),
                }
            };
            let result = caught("binding", binding)
                .await
                .map_err(rejection)
                .flatten();
            match &result {
                Ok(()) => {
                    let message = format!("Successfully assigned {} to {node}", pod.key);
                    outcomes.tell(&pod, &pod, EventType::Normal, "Scheduled", message);
                }
                Err(rejection) if rejection.is_gone => {}
                Err(rejection) => {
                    let message = format!("binding rejected: {}", rejection.why);
                    outcomes.tell(&pod, &pod, EventType::Warning, "FailedScheduling", message);
                }
            }
            done(result).await;
        });
    }

    /// Asks for the volumes that a pod is to have on its node; `done` learns which versions carry
    /// the request.
    pub(crate) fn ask_for_volumes<Done>(
        &self,
        pod: Arc<PodInfo>,
        node: String,
        plan: Plan,
        done: Done,
    ) where
        Done: FnOnce(Result<Written, Error>) + Send + 'static,
    {
        let outcomes = self.clone();
        keelson_process::spawn(async move {
            let result = outcomes.write_plan(&pod, &node, &plan).await;
            done(result);
        });
    }

    async fn write_plan(&self, pod: &PodInfo, node: &str, plan: &Plan) -> Result<Written, Error> {
        let _slot = self.slots.acquire().await;
        let volumes = self.client.all::<PersistentVolume>();
        let claims = self
            .client
            .namespaced::<PersistentVolumeClaim>(&pod.key.namespace);
        let mut written = Written::default();
        for (claim, volume) in &plan.bindings {
            let patch = json!({
                "metadata": {"resourceVersion": volume.resource_version(), "annotations": {BOUND_BY_CONTROLLER: "yes"}},
                "spec": {"claimRef": reference(claim.as_ref())},
            });
            let volume = volumes
                .patch(&volume.key().name, &Patch::Merge(patch))
                .await?;
            written.volumes.push(volume.resource_version().to_owned());
        }
        for claim in &plan.provisions {
            let metadata = json!({"uid": claim.uid(), "annotations": {SELECTED_NODE: node}});
            let claim = claims
                .patch(
                    &claim.key().name,
                    &Patch::Merge(json!({"metadata": metadata})),
                )
                .await?;
            written.claims.push(claim.resource_version().to_owned());
        }
        Ok(written)
    }

    /// Says that the pod's volumes did not come about.
    pub(crate) fn volumes_failed(&self, pod: &PodInfo, why: &str) {
        let message = format!("running PreBind plugin \"VolumeBinding\": {why}");
        self.tell(pod, pod, EventType::Warning, "FailedScheduling", message);
    }

    async fn post_binding(&self, pod: &PodInfo, node: &str) -> Result<(), Error> {
        let _slot = self.slots.acquire().await;
        let started = Instant::now();
        let mut binding = Binding {
            target: ObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("Node".to_owned()),
                name: Some(node.to_owned()),
                ..ObjectReference::default()
            },
            ..Binding::default()
        };
        binding.metadata.name = pod.pod.metadata.name.clone();
        binding.metadata.namespace = pod.pod.metadata.namespace.clone();
        binding.metadata.uid = pod.pod.metadata.uid.clone();
        let api = self.client.namespaced::<Pod>(&pod.key.namespace);
        let bound = api
            .create_subresource::<_, Value>(&pod.key.name, "binding", &binding)
            .await;
        self.counts.binding.observe(started.elapsed().as_secs_f64());
        bound.map(drop)
    }

    /// Says on the pod why it has no node, and on which node room is made for it.
    pub(crate) fn unschedulable(
        &self,
        pod: Arc<PodInfo>,
        message: String,
        nominated: Option<String>,
    ) {
        self.say_why(pod, "Unschedulable", message, nominated);
    }

    fn say_why(
        &self,
        pod: Arc<PodInfo>,
        reason: &'static str,
        message: String,
        nominated: Option<String>,
    ) {
        let outcomes = self.clone();
        keelson_process::spawn(async move {
            let _slot = outcomes.slots.acquire().await;
            outcomes.tell(
                &pod,
                &pod,
                EventType::Warning,
                "FailedScheduling",
                message.clone(),
            );
            let Some(patch) = status_patch(&pod, reason, &message, nominated.as_deref()) else {
                return;
            };
            let api = outcomes.client.namespaced::<Pod>(&pod.key.namespace);
            match api
                .patch_status(&pod.key.name, &Patch::Strategic(patch))
                .await
            {
                Ok(_) => {}
                Err(error) if error.is_not_found() => {}
                Err(error) => {
                    tracing::warn!(pod = %pod.key, %error, "cannot set the PodScheduled condition of an unschedulable pod")
                }
            }
        });
    }

    /// Takes back a promise that somebody more important has made void.
    pub(crate) fn end_nomination(&self, pod: Arc<PodInfo>) {
        let outcomes = self.clone();
        keelson_process::spawn(async move {
            let _slot = outcomes.slots.acquire().await;
            let patch =
                json!({"metadata": {"uid": pod.uid()}, "status": {"nominatedNodeName": null}});
            let api = outcomes.client.namespaced::<Pod>(&pod.key.namespace);
            match api
                .patch_status(&pod.key.name, &Patch::Strategic(patch))
                .await
            {
                Err(error) if !error.is_not_found() => {
                    tracing::warn!(pod = %pod.key, %error, "cannot clear a pod's nominatedNodeName");
                }
                _ => {}
            }
        });
    }

    /// Deletes the victims of a preemption, each with a condition that says why.
    pub(crate) fn evict(&self, preemptor: Arc<PodInfo>, candidate: Candidate) {
        let outcomes = self.clone();
        keelson_process::spawn(async move {
            for victim in candidate
                .victims
                .iter()
                .filter(|victim| !victim.is_terminating())
            {
                let _slot = outcomes.slots.acquire().await;
                match outcomes
                    .delete_victim(victim, preemptor.scheduler_name())
                    .await
                {
                    Ok(()) => {
                        let message = format!(
                            "Preempted by pod {} on node {}",
                            preemptor.uid(),
                            candidate.node
                        );
                        outcomes.tell(&preemptor, victim, EventType::Normal, "Preempted", message);
                    }
                    Err(error) if error.is_not_found() => {}
                    Err(error) => {
                        tracing::warn!(victim = %victim.key, %error, "cannot preempt a pod")
                    }
                }
            }
        });
    }

    async fn delete_victim(&self, victim: &PodInfo, scheduler: &str) -> Result<(), Error> {
        let api = self.client.namespaced::<Pod>(&victim.key.namespace);
        let condition = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "PreemptionByScheduler",
            "message": format!("{scheduler}: preempting to accommodate a higher priority pod"),
            "lastTransitionTime": time::now_seconds(),
        });
        let patch =
            json!({"metadata": {"uid": victim.uid()}, "status": {"conditions": [condition]}});
        api.patch_status(&victim.key.name, &Patch::Strategic(patch))
            .await?;
        api.delete(&victim.key.name, &DeleteOptions::of_uid(victim.uid()))
            .await
    }
}
