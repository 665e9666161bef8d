//! One round for one Deployment: claim its ReplicaSets, carry out the plan, report.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentStatus, ReplicaSet};
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Informer, index};
use keelson_client::{Client, DeleteOptions, ObjectKey, Patch, reference, trace};
use keelson_process::traced;
use serde_json::{Value, json};
use tracing::Instrument;

use super::plan::{self, Plan};
use super::rollout::Step;
use super::strategies::PodsBySet;
use super::{CONTROLLER, annotations, read, status};
use crate::framework::{Context, Error, Reconciler, patching};
use crate::objects::{Pod, meta};
use crate::workloads::{claims, template};

/// The Deployment controller's reconciler, which creates, scales and deletes ReplicaSets.
pub struct Deployments {
    client: Client,
    deployments: Informer<Deployment>,
    sets: Informer<ReplicaSet>,
    pods: Informer<Pod>,
    events: EventRecorder,
}

impl Deployments {
    pub fn new(context: &Context) -> Self {
        Self {
            client: context.client.clone(),
            deployments: context.informer(),
            sets: context.informer(),
            pods: context.informer(),
            events: context.events(CONTROLLER),
        }
    }

    /// Returns the pods of each ReplicaSet, by its UID. The map is empty for a rolling update,
    /// because only Recreate needs it.
    fn pods_of(&self, deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> PodsBySet {
        if read::is_rolling(deployment) {
            return PodsBySet::new();
        }
        let store = self.pods.store();
        let pods_of = |set: &Arc<ReplicaSet>| {
            let uid = meta::uid(&set.metadata);
            (
                uid.to_owned(),
                store.by_index(index::OWNER, uid).cloned().collect(),
            )
        };
        sets.iter().map(pods_of).collect()
    }

    /// Executes the plan's steps in order, records their events, and writes the Deployment's
    /// status.
    async fn execute(&self, deployment: &Arc<Deployment>, plan: Plan) -> Result<(), Error> {
        let event_subject = reference(deployment.as_ref());
        if plan.selects_everything {
            let message =
                "This deployment is selecting all pods. A non-empty selector is required.";
            self.events.warning(&event_subject, "SelectingAll", message);
        }
        for step in &plan.steps {
            if self.execute_step(deployment, step).await?
                && let Some(message) = plan::event_message(step)
            {
                self.events
                    .normal(&event_subject, "ScalingReplicaSet", message);
            }
        }
        if plan.status.is_none() && plan.revision.is_none() {
            return Ok(());
        }
        self.write_status(deployment, plan.status.as_ref(), plan.revision)
            .await
    }

    /// Creates, patches or deletes one ReplicaSet. Returns false if it had already been created or
    /// deleted.
    async fn execute_step(&self, deployment: &Arc<Deployment>, step: &Step) -> Result<bool, Error> {
        let api = self
            .client
            .namespaced::<ReplicaSet>(meta::namespace(&deployment.metadata));
        match step {
            Step::Create(set) => self.create(deployment, set).await,
            Step::Change { observed, decided } => {
                api.patch(
                    meta::name(&observed.metadata),
                    &Patch::Merge(replica_set_patch(observed, decided)),
                )
                .await?;
                Ok(true)
            }
            Step::Delete(set) => {
                let options = DeleteOptions {
                    resource_version: set.metadata.resource_version.clone(),
                    ..DeleteOptions::of_uid(meta::uid(&set.metadata))
                };
                match api.delete(meta::name(&set.metadata), &options).await {
                    Err(error) if error.is_not_found() => Ok(false),
                    outcome => Ok(outcome.map(|()| true)?),
                }
            }
        }
    }

    /// Creates a ReplicaSet, or returns false if an earlier round has done so. If another
    /// ReplicaSet has the name, increments `collisionCount` and fails, so that the next round picks
    /// a new name.
    async fn create(&self, deployment: &Arc<Deployment>, set: &ReplicaSet) -> Result<bool, Error> {
        let api = self
            .client
            .namespaced::<ReplicaSet>(meta::namespace(&deployment.metadata));
        let error = match api.create(set).await {
            Ok(_) => return Ok(true),
            Err(error) => error,
        };
        if error.is_already_exists() {
            let name = meta::name(&set.metadata);
            // Either an earlier round made it and the cache does not show it yet, or two templates
            // share a hash.
            if let Some(present) = api.find(name).await?
                && is_current_replica_set(deployment, &present)
            {
                return Ok(false);
            }
            let status = deployment.status.clone().unwrap_or_default();
            let collisions = status.collision_count.unwrap_or(0) + 1;
            let status = DeploymentStatus {
                collision_count: Some(collisions),
                ..status
            };
            self.write_status(deployment, Some(&status), None).await?;
            return Err(Error::Again(format!(
                "the name {name} is taken by another ReplicaSet"
            )));
        }
        if !error.is_namespace_terminating() {
            let name = meta::name(&set.metadata);
            let message = format!("Failed to create new replica set {name:?}: {error}");
            let status = status::create_failed(deployment, message.clone(), Timestamp::now());
            self.events.warning(
                &reference(deployment.as_ref()),
                "ReplicaSetCreateError",
                message,
            );
            if Some(&status) != deployment.status.as_ref() {
                self.write_status(deployment, Some(&status), None).await?;
            }
        }
        Err(error.into())
    }

    /// Patches the Deployment's status and, if given, its revision annotation. Fails if the
    /// Deployment has changed since it was read.
    async fn write_status(
        &self,
        deployment: &Deployment,
        status: Option<&DeploymentStatus>,
        revision: Option<String>,
    ) -> Result<(), Error> {
        let after = status
            .or(deployment.status.as_ref())
            .cloned()
            .unwrap_or_default();
        let version = deployment.metadata.resource_version.as_deref();
        let mut patch = match patching::status(deployment.status.as_ref(), &after, version) {
            Patch::Merge(patch) | Patch::Strategic(patch) | Patch::Json(patch) => patch,
        };
        if let Some(revision) = revision {
            patch["metadata"]["annotations"] = json!({ annotations::REVISION: revision });
        }
        let api = self
            .client
            .namespaced::<Deployment>(meta::namespace(&deployment.metadata));
        api.patch_status(meta::name(&deployment.metadata), &Patch::Merge(patch))
            .await?;
        Ok(())
    }
}

/// Returns true if the Deployment controls the ReplicaSet, and both have the same pod template.
fn is_current_replica_set(deployment: &Deployment, set: &ReplicaSet) -> bool {
    let ours = meta::controller_of(&set.metadata)
        .is_some_and(|owner| owner.uid == meta::uid(&deployment.metadata));
    ours && set
        .spec
        .template
        .as_ref()
        .is_some_and(|present| template::same(&deployment.spec.template, present))
}

/// Builds the merge patch from `observed` to `decided`. It applies only if the ReplicaSet's
/// resourceVersion is unchanged.
fn replica_set_patch(observed: &ReplicaSet, decided: &ReplicaSet) -> Value {
    let annotations =
        |set: &ReplicaSet| json!(set.metadata.annotations.clone().unwrap_or_default());
    let settings = |set: &ReplicaSet| {
        json!({
            "replicas": set.spec.replicas,
            "minReadySeconds": set.spec.min_ready_seconds.unwrap_or(0),
        })
    };
    let mut patch = json!({"metadata": {"resourceVersion": observed.metadata.resource_version}});
    if let Some(annotations) = patching::difference(&annotations(observed), &annotations(decided)) {
        patch["metadata"]["annotations"] = annotations;
    }
    if let Some(settings) = patching::difference(&settings(observed), &settings(decided)) {
        patch["spec"] = settings;
    }
    patch
}

impl Reconciler for Deployments {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(deployment) = self.deployments.get_key(key) else {
            return Ok(None);
        };
        let selector = &deployment.spec.selector;
        let sets = claims::claim(
            &self.client,
            &self.sets,
            deployment.as_ref(),
            selector,
            |_| true,
        )
        .await?;
        let pods = self.pods_of(&deployment, &sets);
        let plan = plan::plan(&deployment, &sets, &pods, Timestamp::now());
        let requeue_after = plan.requeue_after;
        let span = match plan.steps.is_empty() {
            true => tracing::Span::none(),
            false => trace::continued(
                &deployment.metadata,
                || traced!("deployment roll out", deployment = %key),
            ),
        };
        self.execute(&deployment, plan).instrument(span).await?;
        Ok(requeue_after)
    }
}
