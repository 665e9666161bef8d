//! What has become of the new pods and of the workloads when the rounds are over.

use keelson_questions::scheduler::Outcome;

use super::{NewPod, World};
use crate::model::{Object as _, Pod};
use crate::objects::{NODES, PODS, Ref, counted};
use crate::plan::effects::{Effect, Type};

impl World<'_> {
    pub fn finish(&mut self) -> Vec<Effect> {
        for key in Vec::from_iter(self.new_pods.keys().cloned()) {
            let NewPod {
                pod,
                outcome,
                lacks,
                ..
            } = &self.new_pods[&key];
            let is_new_claim = |name: String| {
                self.admission.written.contains_key(&Ref::new(
                    "PersistentVolumeClaim",
                    &key.namespace,
                    &name,
                ))
            };
            let has_new_claim = || Pod::from_value(pod).claims().into_iter().any(is_new_claim);
            let (r#type, node, message) = match (outcome.clone(), lacks) {
                (_, Some(lacks)) => (Type::CannotStart, String::new(), lacks.clone()),
                (
                    Some(Outcome::Placed {
                        node,
                        equals: equals @ 1..,
                        ..
                    }),
                    _,
                ) if self.view.may_list(NODES, "") => (
                    Type::PodStarts,
                    node,
                    format!(
                        "or on {} with the same score",
                        counted(equals, "other node")
                    ),
                ),
                (Some(Outcome::Placed { node, .. }), _) => {
                    (Type::PodStarts, self.shown(&node).to_owned(), String::new())
                }
                (Some(Outcome::Unfit(why)), _)
                    if why.contains(keelson_questions::scheduler::UNBOUND_CLAIMS)
                        && has_new_claim() =>
                {
                    (
                        Type::Unforeseen,
                        String::new(),
                        "whether its new PersistentVolumeClaim gets a volume".to_owned(),
                    )
                }
                (Some(Outcome::Unfit(why)), _) if self.view.may_list(NODES, "") => {
                    (Type::NoRoom, String::new(), why)
                }
                (Some(Outcome::Unfit(_)), _) => (
                    Type::NoRoom,
                    String::new(),
                    "no node can take it".to_owned(),
                ),
                (Some(Outcome::Unknown(who)), _) => (
                    Type::Unforeseen,
                    String::new(),
                    format!("where it runs, since {who} has a say"),
                ),
                (None, _) => continue,
            };
            self.report_pod(r#type, &pod.clone(), &node, message);
        }
        for tracked in std::mem::take(&mut self.workloads).into_values() {
            let owner = &tracked.workload.owner;
            let is_explained = tracked.rejection.is_some() || tracked.failure.is_some();
            self.effects.extend(
                tracked
                    .rejection
                    .map(|(r#type, why)| Effect::of(r#type, owner, why)),
            );
            self.effects.extend(
                tracked
                    .failure
                    .map(|why| Effect::of(Type::JobFails, owner, why)),
            );
            let waits = format!(
                "{} waits until the pod is known to have stopped: delete the node",
                Ref::of(owner)
            );
            for pod in tracked.unreplaced.into_iter().filter(|_| !is_explained) {
                let effect = Effect::new(Type::NotReplaced, pod, &waits);
                self.effects.push(Effect {
                    workload: Some(Ref::of(owner)),
                    ..effect
                });
            }
        }
        self.report_unchecked_removals();
        if self.pods_made > 0 {
            self.view.note(
                "New pods are taken to become ready. Images, probes, autoscalers and operators are not foreseen.",
            );
        }
        if !self.view.may_list(PODS, "") {
            self.view.note("Only what you may read is shown.");
        }
        self.effects.sort_by_key(|effect| effect.r#type);
        std::mem::take(&mut self.effects)
    }
}
