//! The controllers' part of a round: their planners are asked, and what they would write passes
//! admission.

use keelson_objects::status::StatusError;
use keelson_objects::{meta, time};
use keelson_questions::PodKey;
use keelson_questions::controllers::{Question, Step};
use serde_json::Value;

use super::{End, Provision, TIMEOUT, World, key};
use crate::advisers::Adviser;
use crate::model::{Object as _, Pod};
use crate::objects::{CLAIMS, PODS, Ref, has_ended, is_leaving, is_ready, listed, node_of};
use crate::plan::admission::Rejection;
use crate::plan::effects::{Effect, Type};
use crate::plan::pods;
use crate::view::{Sender, View};

const MAX_NEW_PODS: usize = 10_000;
/// Seconds for which a pod that is not ready, and shows no failure, is taken to be starting.
const STARTING: i64 = 120;

impl World<'_> {
    pub(super) fn reconcile(&mut self) -> Result<(), StatusError> {
        let due: Vec<String> = self
            .workloads
            .iter()
            .filter(|(_, tracked)| tracked.is_due)
            .map(|(uid, _)| uid.clone())
            .collect();
        // One at a time: each reply may have a mebibyte of new pods.
        for uid in due {
            let Some(tracked) = self.workloads.get_mut(&uid) else {
                continue;
            };
            // It is lent to the question, since it may have thousands of pods.
            let question = Question::Reconcile(vec![std::mem::take(&mut tracked.workload)]);
            let steps: Vec<Step> = self.view.ask(Adviser::Controllers, &question, TIMEOUT)?;
            if let Question::Reconcile(mut lent) = question {
                (tracked.workload, tracked.is_due, tracked.rejection) =
                    (lent.pop().unwrap_or_default(), false, None);
            }
            steps
                .into_iter()
                .try_for_each(|step| self.carry_out(&uid, step))?;
        }
        Ok(())
    }

    fn reject(&mut self, uid: &str, what: &str, (r#type, why): Rejection) {
        let rejection = Some((r#type, format!("{what}: {why}")));
        self.workloads
            .entry(uid.to_owned())
            .and_modify(|tracked| tracked.rejection = rejection);
    }

    fn carry_out(&mut self, uid: &str, step: Step) -> Result<(), StatusError> {
        let Some(tracked) = self.workloads.get_mut(uid) else {
            return Ok(());
        };
        let owner = Ref::of(&tracked.workload.owner);
        let is_new = |set: &&Value| {
            !tracked
                .workload
                .parts
                .iter()
                .any(|known| meta::name(known) == meta::name(set))
        };
        if let Some(Err(rejection)) = step
            .parts
            .iter()
            .flatten()
            .find(is_new)
            .map(|set| self.admission.admit(set))
        {
            self.reject(uid, "its ReplicaSet is not created", rejection);
            return Ok(());
        }
        tracked.failure = step.failure.or(tracked.failure.take());
        tracked.is_rolling |= step.parts.is_some();
        tracked.is_due |= step.parts.is_some();
        tracked.workload.parts = step
            .parts
            .unwrap_or(std::mem::take(&mut tracked.workload.parts));
        for name in step.delete {
            if let Some(pod) = self.pod(&PodKey {
                namespace: owner.namespace.clone(),
                name: name.clone(),
            }) {
                if let Some(why) = self.rejection_of_deletion(Sender::Controller, &pod) {
                    self.reject(uid, "its pods are not deleted", (Type::Rejected, why));
                    continue;
                }
                self.end_pod(&pod, End::Deleted, "its controller deletes it");
            }
            self.workloads
                .entry(uid.to_owned())
                .and_modify(|tracked| tracked.forget(&name));
        }
        let has_created = !step.create.is_empty();
        for object in step.create {
            if self.pods_made >= MAX_NEW_PODS {
                return Err(StatusError::bad_request(format!(
                    "a plan follows at most {MAX_NEW_PODS} new pods"
                )));
            }
            let (this, is_pod) = (Ref::of(&object), meta::kind(&object) == "Pod");
            if !is_pod && self.outline(CLAIMS, &this).is_some() {
                continue;
            }
            match self.admission.admit(&object) {
                Ok(pod) if is_pod => self.add_pod(pod, Some(uid.to_owned()))?,
                Ok(claim) => {
                    self.report_ref(Type::Created, this.clone(), format!("by {owner}"));
                    if let Provision::Unknown(what) = self.add_claim(claim)? {
                        self.report_ref(Type::Unforeseen, this, what);
                    }
                }
                Err(rejection) => {
                    self.reject(uid, "its pods are not created", rejection);
                    return Ok(());
                }
            }
        }
        // A controller creates only so many at a time.
        self.workloads
            .entry(uid.to_owned())
            .and_modify(|tracked| tracked.is_due |= has_created);
        Ok(())
    }

    /// After the last round: the controllers that would go on if some of the present pods were
    /// ready.
    pub fn report_waiting_rollouts(&mut self) -> Result<(), StatusError> {
        let view = self.view;
        let is_unready = |pod: &Value| {
            !is_ready(pod)
                && !is_leaving(pod)
                && !has_ended(pod)
                && !self.new_pods.contains_key(&key(pod))
        };
        for tracked in self
            .workloads
            .values()
            .filter(|it| it.rejection.is_none() && it.unreplaced.is_empty())
        {
            let owner = &tracked.workload.owner;
            let unready: Vec<&Value> = tracked
                .workload
                .pods
                .iter()
                .filter(|pod| is_unready(pod))
                .collect();
            if unready.is_empty() || !(tracked.is_applied || meta::kind(owner) == "StatefulSet") {
                continue;
            }
            let (mut healed, now) = (tracked.workload.clone(), time::seconds(view.now));
            for pod in healed.pods.iter_mut().filter(|pod| is_unready(pod)) {
                let node = node_of(pod).to_owned();
                pods::make_ready(pod, &node, &now);
            }
            let steps: Vec<Step> = view.ask(
                Adviser::Controllers,
                &Question::Reconcile(vec![healed]),
                TIMEOUT,
            )?;
            // A rollout that was waiting before is no effect of a drain. A pod that does not come
            // back is.
            let is_replacement = |pod: &Value| {
                view.outline(PODS, meta::namespace(owner), meta::name(pod))
                    .is_some()
            };
            let waits = |step: &Step| match tracked.is_applied {
                true => !step.create.is_empty() || !step.delete.is_empty(),
                false => step.create.iter().any(is_replacement),
            };
            if steps.iter().any(waits) {
                let names = listed(
                    unready
                        .iter()
                        .map(|pod| Ref::new("Pod", "", meta::name(pod))),
                );
                let (r#type, message) = match unready
                    .iter()
                    .all(|pod| is_starting(view, &Pod::from_value(pod)))
                {
                    true => (
                        Type::Unforeseen,
                        format!("it goes on only if {names} becomes ready"),
                    ),
                    false => (
                        Type::RolloutWaits,
                        format!("it does not go on while {names} is not ready"),
                    ),
                };
                self.effects.push(Effect::of(r#type, owner, message));
            }
        }
        Ok(())
    }
}

fn is_starting(view: &View, pod: &Pod) -> bool {
    let mut waiting = pod.statuses().flat_map(|status| &status.state.waiting);
    let has_failed = pod.statuses().any(|status| status.restart_count > 0)
        || waiting.any(|state| !matches!(&*state.reason, "ContainerCreating" | "PodInitializing"));
    !pod.spec.node_name.is_empty() && view.age(pod.created) < STARTING && !has_failed
}
