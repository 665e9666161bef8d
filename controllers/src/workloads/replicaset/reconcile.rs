//! One round for one ReplicaSet: claim its pods, carry out the plan, report.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSet;
use keelson_client::informer::{Informer, index};
use keelson_client::{Client, ObjectKey, reference, trace};
use keelson_process::traced;
use tracing::Instrument;

use super::Replicated;
use super::plan::{self, Change};
use super::rank::{self, Colocated};
use crate::framework::{Context, Error, Reconciler, expectations, patching};
use crate::objects::{Pod, meta, pods};
use crate::workloads::claims;
use crate::workloads::podcontrol::{self, PodControl};

/// The reconciler that keeps the desired number of pods for ReplicaSets or ReplicationControllers
/// (`O`).
pub struct ReplicaSets<O> {
    client: Client,
    sets: Informer<O>,
    pods: Informer<Pod>,
    pub control: PodControl,
}

impl<O: Replicated> ReplicaSets<O> {
    pub fn new(context: &Context) -> Self {
        Self {
            client: context.client.clone(),
            sets: context.informer(),
            pods: context.informer(),
            control: PodControl::new(&context.client, context.events(O::REPORTER)),
        }
    }

    /// Adopts orphans that match the selector, releases pods that no longer match, and returns the
    /// pods that the ReplicaSet controls.
    async fn claim(&self, owner: &O, set: &ReplicaSet) -> Result<Vec<Arc<Pod>>, Error> {
        let spec = &set.spec;
        claims::claim(&self.client, &self.pods, owner, &spec.selector, |pod| {
            !pods::is_finished(pod)
        })
        .await
    }

    /// Counts the pods on each node, over all ReplicaSets that have the same controller as `set`.
    fn colocated(&self, set: &ReplicaSet) -> Colocated {
        let snapshot = self.pods.store();
        let pods_of = |uid: &str| {
            snapshot
                .by_index(index::OWNER, uid)
                .cloned()
                .collect::<Vec<_>>()
        };
        match meta::controller_of(&set.metadata) {
            None => rank::colocated(&pods_of(meta::uid(&set.metadata))),
            Some(owner) => {
                let siblings = self.sets.by_index(index::OWNER, &owner.uid);
                let related: Vec<_> = siblings
                    .iter()
                    .flat_map(|sibling| pods_of(meta::uid(sibling.metadata())))
                    .collect();
                rank::colocated(&related)
            }
        }
    }

    /// Creates or deletes the pods of a change. Returns the first error that is worth reporting.
    async fn execute(
        &self,
        key: &str,
        owner: &O,
        set: &ReplicaSet,
        change: Change,
    ) -> Option<keelson_client::Error> {
        let event_subject = reference(owner);
        let outcome = match change {
            Change::Create(count) => {
                let span = trace::continued(&set.metadata, || {
                    traced!("replicaset create pods", replicaset = key, count)
                });
                let template = set.spec.template.as_ref()?;
                let pod = Arc::new(podcontrol::new_pod(template, owner));
                self.control
                    .create(key, &event_subject, vec![pod; count])
                    .instrument(span)
                    .await
            }
            Change::Delete(pods) => {
                let count = pods.len();
                let span = trace::continued(&set.metadata, || {
                    traced!("replicaset delete pods", replicaset = key, count)
                });
                self.control
                    .delete(key, &event_subject, pods)
                    .instrument(span)
                    .await
            }
        };
        outcome.failure
    }
}

impl<O: Replicated> Reconciler for ReplicaSets<O> {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(owner) = self.sets.get_key(key) else {
            return Ok(None);
        };
        let set = owner.as_set();
        let name = key.to_string();
        let ready_to_plan = self.control.expectations.satisfied(&name);
        let pods = self.claim(&owner, &set).await?;
        let mut failure = None;
        if ready_to_plan {
            let colocated = if pods.len() > plan::wanted(&set) {
                self.colocated(&set)
            } else {
                Colocated::new()
            };
            if let Some(change) = plan::plan(&set, &pods, &colocated, Timestamp::now()) {
                failure = self.execute(&name, &owner, &set, change).await;
            }
        }
        let now = Timestamp::now();
        let failure_message = failure.as_ref().map(ToString::to_string);
        let mut status = match (ready_to_plan, &failure_message) {
            (true, failure_message) => plan::status(&set, &pods, failure_message.as_deref(), now),
            // Nothing was attempted, so the failure condition stays as it is.
            (false, _) => plan::status_keeping_conditions(&set, &pods, now),
        };
        O::trim(&mut status);
        patching::write_status(&self.client, &*owner, set.status.as_ref(), &status).await?;
        match failure {
            Some(error) => Err(error.into()),
            None => Ok(expectations::requeue_after(
                ready_to_plan,
                plan::requeue_after(&set, &pods, now),
            )),
        }
    }
}
