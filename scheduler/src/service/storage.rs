//! The actor's part in storage: what changes of claims and volumes mean, and pods that wait for
//! theirs.

use std::sync::Arc;

use keelson_client::local_volumes::state_of;
use keelson_client::storage::claim_of;
use keelson_client::{Error, ObjectKey};
use tokio::time::Instant;
use tracing::Span;

use super::{Message, Scheduler};
use crate::cluster::PodInfo;
use crate::filters::volumes::Plan;
use crate::hints::Changes;
use crate::reservations::{Progress, Reservation, Written};

impl Scheduler {
    pub(super) fn take_class(&mut self, key: &ObjectKey, changes: &mut Changes) {
        self.cluster
            .storage
            .set_class(&key.name, self.caches.classes.get_key(key));
        changes.volumes = true;
    }

    pub(super) fn take_driver(&mut self, key: &ObjectKey, changes: &mut Changes) {
        self.cluster
            .storage
            .drivers
            .set_driver(&key.name, self.caches.drivers.get_key(key).as_deref());
        // The driver may no longer keep its pods from the nodes that lack it.
        changes
            .nodes
            .extend(self.cluster.nodes().map(|node| node.name().to_owned()));
        changes.volumes = true;
    }

    pub(super) fn take_capacity(&mut self, key: &ObjectKey, changes: &mut Changes) {
        self.cluster
            .storage
            .drivers
            .set_capacity(key, self.caches.capacities.get_key(key).as_deref());
        changes.volumes = true;
    }

    pub(super) fn take_driver_node(&mut self, key: &ObjectKey, changes: &mut Changes) {
        self.cluster
            .storage
            .drivers
            .set_node(&key.name, self.caches.driver_nodes.get_key(key).as_deref());
        changes.nodes.insert(key.name.to_string());
    }

    pub(super) fn take_volume(&mut self, key: &ObjectKey, changes: &mut Changes) {
        let volume = self.caches.volumes.get_key(key);
        let claim = volume.as_deref().and_then(claim_of).and_then(|claim| {
            Some(ObjectKey::new(
                claim.namespace.as_deref()?,
                claim.name.as_deref()?,
            ))
        });
        // The claim's pods may have been waiting for the end of an activity.
        if self
            .cluster
            .storage
            .volume(&key.name)
            .is_some_and(|before| state_of(before).states().next().is_some())
        {
            changes.claims.extend(claim.clone());
        }
        changes.volumes |= self.cluster.storage.set_volume(&key.name, volume);
        self.go_on(claim.as_ref(), changes);
    }

    pub(super) fn take_claim(&mut self, key: &ObjectKey, changes: &mut Changes) {
        self.cluster
            .storage
            .set_claim(key, self.caches.claims.get_key(key));
        changes.claims.insert(key.clone());
        self.go_on(Some(key), changes);
    }

    /// Evaluates the pods that wait for the claim's volume.
    fn go_on(&mut self, claim: Option<&ObjectKey>, changes: &mut Changes) {
        for pod in claim
            .map(|claim| self.reservations.of_claim(claim))
            .unwrap_or_default()
        {
            self.sync_volumes(&pod, changes);
        }
    }

    pub(super) fn sync_volumes(&mut self, pod: &ObjectKey, changes: &mut Changes) {
        let Some(reservation) = self.reservations.get(pod) else {
            return;
        };
        let progress = reservation.progress(&self.cluster, Instant::now());
        if progress == Progress::Waits {
            return;
        }
        let Some(reservation) = self.reservations.remove(pod, &mut self.cluster.storage) else {
            return;
        };
        match progress {
            Progress::Failed(why) => {
                self.outcomes.volumes_failed(&reservation.pod, &why);
                self.unbound(&reservation.pod, reservation.attempts, changes);
            }
            _ => self.bind_when_allocated(
                reservation.pod,
                reservation.node,
                reservation.attempts,
                reservation.span,
            ),
        }
    }

    pub(super) fn asked(
        &mut self,
        pod: &PodInfo,
        outcome: Result<Written, Error>,
        changes: &mut Changes,
    ) {
        let current = self
            .reservations
            .get_mut(&pod.key)
            .filter(|reservation| reservation.pod.uid() == pod.uid());
        let Some(reservation) = current else { return };
        match outcome {
            Ok(written) => {
                reservation.written = Some(written);
                self.sync_volumes(&pod.key, changes);
            }
            Err(error) => {
                tracing::warn!(pod = %pod.key, %error, "cannot ask for volumes");
                let Some(reservation) = self
                    .reservations
                    .remove(&pod.key, &mut self.cluster.storage)
                else {
                    return;
                };
                if !error.is_conflict() {
                    self.outcomes
                        .volumes_failed(&reservation.pod, &error.to_string());
                }
                self.unbound(&reservation.pod, reservation.attempts, changes);
            }
        }
    }

    /// The pod's volumes come first.
    pub(super) fn reserve(
        &mut self,
        pod: Arc<PodInfo>,
        node: String,
        attempts: u32,
        span: Span,
        plan: Plan,
    ) {
        let (news, asking) = (self.turns.news.clone(), pod.clone());
        self.outcomes
            .ask_for_volumes(pod.clone(), node.clone(), plan.clone(), move |outcome| {
                let _ = news.send(Message::Asked {
                    pod: asking,
                    outcome,
                });
            });
        let reservation = Reservation {
            pod,
            node,
            attempts,
            span,
            since: Instant::now(),
            plan,
            written: None,
        };
        self.reservations
            .add(reservation, &mut self.cluster.storage);
    }
}
