//! One round for one StatefulSet: claim its pods and revisions, carry out the plan, report.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{
    ControllerRevision, StatefulSet, StatefulSetSpec, StatefulSetStatus,
};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolumeClaim};
use keelson_client::events::EventRecorder;
use keelson_client::informer::Informer;
use keelson_client::{Client, DeleteOptions, ObjectKey, Patch, reference, trace};
use keelson_process::traced;
use serde_json::json;
use tracing::Instrument;

use super::plan::{self, Plan, Step, View};
use super::{identity, storage};
use crate::framework::expectations::{self, Expectations};
use crate::framework::{Context, Error, Reconciler, patching};
use crate::objects::{Pod, meta, pods};
use crate::workloads::claims;
use crate::workloads::podcontrol::slowly;
use crate::workloads::revisions::{self, History, Settled};

/// The label under which a revision carries its hash.
const REVISION_HASH: &str = "controller.kubernetes.io/hash";

pub struct StatefulSets {
    client: Client,
    sets: Informer<StatefulSet>,
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    events: EventRecorder,
    history: History,
    pub expectations: Arc<Expectations>,
}

impl StatefulSets {
    pub fn new(context: &Context) -> Self {
        Self {
            client: context.client.clone(),
            sets: context.informer(),
            pods: context.informer(),
            claims: context.informer(),
            events: context.events("statefulset-controller"),
            history: History::new(context, REVISION_HASH),
            expectations: Arc::default(),
        }
    }

    async fn carry_out(
        &self,
        key: &str,
        set: &StatefulSet,
        steps: Vec<Step>,
    ) -> Result<(), keelson_client::Error> {
        let created = steps
            .iter()
            .filter(|step| matches!(step, Step::Create { .. }))
            .count();
        let deleted = steps.iter().filter_map(|step| match step {
            Step::Delete { pod, .. } => Some(meta::uid(&pod.metadata).to_owned()),
            Step::Create { .. } | Step::Update(_) => None,
        });
        self.expectations.expect(key, created, deleted);
        let about = &reference(set);
        let outcomes = slowly(steps, |step| async move {
            let outcome = self.take(set, about, &step).await;
            if outcome.is_err() {
                match &step {
                    Step::Create { .. } => self.expectations.creations_observed(key, 1),
                    Step::Delete { pod, .. } => self
                        .expectations
                        .deletion_observed(key, meta::uid(&pod.metadata)),
                    Step::Update(_) => {}
                }
            }
            outcome
        })
        .await;
        let outcome = outcomes.into_iter().collect::<Result<Vec<()>, _>>();
        if outcome.is_err() {
            // The rest was not tried.
            self.expectations.forget(key);
        }
        outcome.map(drop)
    }

    async fn take(
        &self,
        set: &StatefulSet,
        about: &ObjectReference,
        step: &Step,
    ) -> Result<(), keelson_client::Error> {
        let api = self
            .client
            .namespaced::<Pod>(meta::namespace(&set.metadata));
        let (verb, pod, outcome) = match step {
            Step::Create { ordinal, pod } => {
                let outcome = match self.ensure_claims(set, about, *ordinal).await {
                    Ok(()) => self
                        .client
                        .namespaced(meta::namespace(&set.metadata))
                        .create(&**pod)
                        .await
                        .map(drop),
                    Err(error) => Err(error),
                };
                if outcome
                    .as_ref()
                    .is_err_and(|error| error.is_already_exists())
                {
                    return outcome;
                }
                ("Create", &pod.metadata, outcome)
            }
            Step::Delete { pod, condemned } => {
                if *condemned {
                    self.settle_owners(set, pod, true).await?;
                }
                let options = DeleteOptions::of_uid(meta::uid(&pod.metadata));
                match api.delete(meta::name(&pod.metadata), &options).await {
                    Err(error) if error.is_not_found() || error.is_conflict() => {
                        // The cache may have shown that before it was expected.
                        self.expectations
                            .deletion_observed(&meta::key(&set.metadata), meta::uid(&pod.metadata));
                        return Ok(());
                    }
                    outcome => ("Delete", &pod.metadata, outcome),
                }
            }
            Step::Update(pod) => {
                let metadata = json!({"labels": pod.metadata.labels, "resourceVersion": pod.metadata.resource_version});
                let patch = Patch::Merge(json!({ "metadata": metadata }));
                (
                    "Update",
                    &pod.metadata,
                    api.patch(meta::name(&pod.metadata), &patch).await.map(drop),
                )
            }
        };
        let (pod, set) = (meta::name(pod), meta::name(&set.metadata));
        self.tell(
            about,
            verb,
            &outcome,
            |end| format!("{verb} Pod {pod} in StatefulSet {set} {end}"),
            "successful",
        );
        outcome
    }

    /// Says how something went, in upstream's words: `SuccessfulCreate`, or `FailedCreate` and why.
    fn tell(
        &self,
        about: &ObjectReference,
        verb: &str,
        outcome: &Result<(), keelson_client::Error>,
        message: impl Fn(&str) -> String,
        success: &str,
    ) {
        match outcome {
            Ok(()) => self
                .events
                .normal(about, &format!("Successful{verb}"), message(success)),
            Err(error) if error.is_namespace_terminating() => {}
            Err(error) => {
                let message = message(&format!("failed error: {error}"));
                self.events
                    .warning(about, &format!("Failed{verb}"), message);
            }
        }
    }

    /// Makes the claims of a pod that are not there yet.
    async fn ensure_claims(
        &self,
        set: &StatefulSet,
        about: &ObjectReference,
        ordinal: i32,
    ) -> Result<(), keelson_client::Error> {
        let api = self
            .client
            .namespaced::<PersistentVolumeClaim>(meta::namespace(&set.metadata));
        for claim in storage::claims(set, ordinal) {
            let name = meta::name(&claim.metadata);
            if api.find(name).await?.is_some() {
                continue;
            }
            let outcome = api.create(&claim).await.map(drop);
            let (pod, set) = (identity::pod_name(set, ordinal), meta::name(&set.metadata));
            let whose = if outcome.is_ok() { "Pod" } else { "for Pod" };
            let message =
                |end: &str| format!("Create Claim {name} {whose} {pod} in StatefulSet {set} {end}");
            self.tell(about, "Create", &outcome, message, "success");
            outcome?;
        }
        Ok(())
    }

    /// Gives the pod's claims the owners that the retention policy asks for.
    async fn settle_owners(
        &self,
        set: &StatefulSet,
        pod: &Pod,
        condemned: bool,
    ) -> Result<(), keelson_client::Error> {
        let Some(ordinal) = identity::ordinal(set, pod) else {
            return Ok(());
        };
        let api = self
            .client
            .namespaced::<PersistentVolumeClaim>(meta::namespace(&set.metadata));
        for name in storage::claim_names(set, ordinal) {
            let Some(claim) = api.find(&name).await? else {
                continue;
            };
            if let Some(owners) = storage::new_owners(set, &claim.metadata, pod, condemned) {
                let metadata = json!({"ownerReferences": owners, "resourceVersion": claim.metadata.resource_version});
                api.patch(&name, &Patch::Merge(json!({ "metadata": metadata })))
                    .await?;
            }
        }
        Ok(())
    }

    /// The claims of an ordinal as the cache has them, or has not.
    fn cached_claims(
        &self,
        set: &StatefulSet,
        ordinal: i32,
    ) -> Vec<Option<Arc<PersistentVolumeClaim>>> {
        storage::claim_names(set, ordinal)
            .map(|name| self.claims.get(meta::namespace(&set.metadata), &name))
            .collect()
    }

    /// Looks after the claims of the pods that are there: the policy may have changed, or a waiting
    /// pod's claim be gone.
    async fn keep_claims(&self, view: &View<'_>) -> Result<(), Error> {
        let set = view.set;
        for pod in view.pods {
            let Some(ordinal) = identity::ordinal(set, pod) else {
                continue;
            };
            let condemned = !view.ordinals().contains(&ordinal);
            let cached = self.cached_claims(set, ordinal);
            let waits = !condemned && pods::is_active(pod) && pods::phase(pod) == "Pending";
            if waits && cached.iter().any(Option::is_none) {
                self.ensure_claims(set, &reference(set), ordinal).await?;
            }
            let mut present = cached.iter().flatten();
            // A set that is deleted with `--cascade=orphan` must not take its claims back.
            if present
                .any(|claim| storage::new_owners(set, &claim.metadata, pod, condemned).is_some())
                && claims::is_live(&self.client, set).await?
            {
                self.settle_owners(set, pod, condemned).await?;
            }
        }
        Ok(())
    }

    fn waits_for_a_claim(&self, set: &StatefulSet, step: &Step) -> bool {
        let Step::Create { ordinal, pod } = step else {
            return false;
        };
        let cached = self.cached_claims(set, *ordinal);
        let Some(claim) = cached
            .iter()
            .flatten()
            .find(|claim| storage::is_leaving(set, &claim.metadata, &pod.metadata))
        else {
            return false;
        };
        let [pod, name, claim] = [&pod.metadata, &set.metadata, &claim.metadata].map(meta::name);
        let message = format!(
            "Create Pod {pod} in StatefulSet {name} failed error: pvc {claim} is being deleted"
        );
        self.events
            .warning(&reference(set), "FailedCreate", message);
        true
    }

    /// The revision of the present template.
    async fn settle(
        &self,
        set: &StatefulSet,
        spec: &StatefulSetSpec,
        history: &[Arc<ControllerRevision>],
    ) -> Result<Arc<ControllerRevision>, Error> {
        let status = set.status.clone().unwrap_or_default();
        let collisions = status.collision_count.filter(|count| *count != 0);
        match self
            .history
            .settle(set, &spec.template, history, collisions)
            .await?
        {
            Settled::Revision(revision) => Ok(revision),
            Settled::Collision => {
                let collision_count = Some(collisions.unwrap_or(0) + 1);
                let status = StatefulSetStatus {
                    collision_count,
                    ..status
                };
                patching::write_status(&self.client, set, set.status.as_ref(), &status).await?;
                Err(Error::Again(
                    "the name of the new revision is taken".to_owned(),
                ))
            }
        }
    }
}

impl Reconciler for StatefulSets {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(set) = self.sets.get_key(key) else {
            return Ok(None);
        };
        let spec = &set.spec;
        let name = key.to_string();
        let ready_to_plan = self.expectations.satisfied(&name);
        let is_named_so = |pod: &Pod| identity::ordinal(&set, pod).is_some();
        let pods = claims::claim(
            &self.client,
            &self.pods,
            set.as_ref(),
            &spec.selector,
            is_named_so,
        )
        .await?;
        let history = self.history.of(set.as_ref(), &spec.selector).await?;
        let update = self.settle(&set, spec, &history).await?;
        let current = set
            .status
            .as_ref()
            .and_then(|status| status.current_revision.as_ref());
        let current = history
            .iter()
            .find(|revision| revision.metadata.name.as_ref() == current)
            .unwrap_or(&update);
        let view = View {
            set: &set,
            spec,
            pods: &pods,
            current,
            update: &update,
            now: Timestamp::now(),
        };
        let Plan {
            mut steps,
            status,
            requeue_after,
        } = plan::plan(&view);
        steps.retain(|step| !self.waits_for_a_claim(&set, step));
        let mut outcome = Ok(());
        if ready_to_plan && !steps.is_empty() {
            let span = trace::continued(
                &set.metadata,
                || traced!("statefulset sync", statefulset = %key),
            );
            outcome = self.carry_out(&name, &set, steps).instrument(span).await;
        }
        // Before the status: who waits for `observedGeneration` may rely on a new retention policy.
        let kept = if set.metadata.deletion_timestamp.is_none() {
            self.keep_claims(&view).await
        } else {
            Ok(())
        };
        patching::write_status(&self.client, &*set, set.status.as_ref(), &status).await?;
        outcome?;
        kept?;
        let is_live = |revision: &ControllerRevision| {
            let name = meta::name(&revision.metadata);
            [current, &update]
                .iter()
                .any(|live| meta::name(&live.metadata) == name)
                || pods.iter().any(|pod| identity::revision(pod) == name)
        };
        self.history
            .delete(revisions::surplus(
                &history,
                is_live,
                spec.revision_history_limit,
            ))
            .await?;
        Ok(expectations::requeue_after(ready_to_plan, requeue_after))
    }
}
