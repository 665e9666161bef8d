//! What to do next about one StatefulSet, and its status.
//!
//! Unless the set manages its pods in parallel, there is one step at a time: pods are made in the
//! order of their ordinals and go in the opposite order, each when all others are available.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{
    ControllerRevision, RollingUpdateStatefulSetStrategy, StatefulSet, StatefulSetSpec,
    StatefulSetStatus,
};

use super::identity;
use crate::objects::{Pod, meta, pods};
use crate::workloads::podcontrol::{BURST, NewPod, burst_of};
use crate::workloads::{revisions, scaled};

/// On a StatefulSet, with the value `true`: a rollout does not wait for a pod that will never
/// become ready.
const REPLACE_STUCK_PODS: &str = "keelson.dev/replace-stuck-pods";

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Create {
        ordinal: i32,
        pod: Arc<NewPod>,
    },
    /// `condemned` pods go because the set shrinks, others to be made anew.
    Delete {
        pod: Arc<Pod>,
        condemned: bool,
    },
    /// Give a pod back the labels that it should have.
    Update(Arc<Pod>),
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<Step>,
    pub status: StatefulSetStatus,
    /// When to plan again even if nothing is observed.
    pub requeue_after: Option<Duration>,
}

/// All that a plan reads.
pub struct View<'a> {
    pub set: &'a StatefulSet,
    pub spec: &'a StatefulSetSpec,
    /// The pods that the set controls.
    pub pods: &'a [Arc<Pod>],
    /// The revision that all pods had last.
    pub current: &'a ControllerRevision,
    /// The revision of the present template.
    pub update: &'a ControllerRevision,
    pub now: Timestamp,
}

impl View<'_> {
    fn min_ready(&self) -> i32 {
        self.spec.min_ready_seconds.unwrap_or(0)
    }

    fn rolling(&self) -> Option<&RollingUpdateStatefulSetStrategy> {
        self.spec.update_strategy.as_ref()?.rolling_update.as_ref()
    }

    fn updates_on_delete(&self) -> bool {
        self.spec
            .update_strategy
            .as_ref()
            .and_then(|strategy| strategy.type_.as_deref())
            == Some("OnDelete")
    }

    fn first_ordinal(&self) -> i32 {
        self.spec
            .ordinals
            .as_ref()
            .and_then(|ordinals| ordinals.start)
            .unwrap_or(0)
    }

    /// Returns the ordinals that should have a pod.
    pub fn ordinals(&self) -> Range<i32> {
        self.first_ordinal()
            ..self
                .first_ordinal()
                .saturating_add(self.spec.replicas.unwrap_or(1))
    }

    /// The lowest ordinal that an update may touch.
    fn partition(&self) -> i32 {
        let partition = self
            .rolling()
            .and_then(|rolling| rolling.partition)
            .unwrap_or(0);
        self.first_ordinal().saturating_add(partition)
    }

    fn is_available(&self, pod: &Pod) -> bool {
        is_running_and_ready(pod)
            && pod.metadata.deletion_timestamp.is_none()
            && pods::is_available(pod, self.min_ready(), self.now)
    }

    fn is_updated(&self, pod: &Pod) -> bool {
        identity::revision(pod) == meta::name(&self.update.metadata)
    }

    /// Whether the pod is of a template that was corrected or undone, and never became ready.
    /// Upstream waits for it until somebody deletes it (kubernetes/kubernetes#67250).
    fn is_stuck(&self, ordinal: i32, pod: &Pod) -> bool {
        let annotations = self.set.metadata.annotations.as_ref();
        let is_asked = annotations
            .and_then(|all| all.get(REPLACE_STUCK_PODS))
            .is_some_and(|value| value == "true");
        let is_outdated =
            !self.updates_on_delete() && ordinal >= self.partition() && !self.is_updated(pod);
        is_asked && is_outdated && pod.metadata.deletion_timestamp.is_none() && was_never_ready(pod)
    }

    /// The pod of an ordinal that has none: below the partition as it was, else as it is to be.
    fn missing(&self, ordinal: i32) -> Option<Step> {
        let revision = if ordinal < self.partition() {
            self.current
        } else {
            self.update
        };
        let template = revisions::template_of(revision)?;
        let pod = Arc::new(identity::pod(self.set, ordinal, &template, revision));
        Some(Step::Create { ordinal, pod })
    }
}

fn is_running_and_ready(pod: &Pod) -> bool {
    pods::phase(pod) == "Running" && pods::is_ready(pod)
}

/// The Ready condition is written as false when the pod is accepted, so its last transition is no
/// later than that. A container without a probe counts as ready for the moment between its start
/// and its crash, so a pod that restarts is never ready either. For a pod that has served and only
/// fails its probe now, the rollout waits as upstream's does.
fn was_never_ready(pod: &Pod) -> bool {
    const SLACK: jiff::SignedDuration = jiff::SignedDuration::from_secs(1);
    let status = pod.status.as_ref();
    let ready = status.and_then(|status| {
        status
            .conditions
            .as_ref()?
            .iter()
            .find(|one| one.type_ == "Ready")
    });
    let since = ready.and_then(|ready| ready.last_transition_time.as_ref());
    let accepted = status.and_then(|status| status.start_time.as_ref());
    let has_changed = since
        .zip(accepted)
        .is_some_and(|(since, accepted)| since.0.duration_since(accepted.0) > SLACK);
    let mut containers = status
        .into_iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    let crashes = containers.any(|container| container.restart_count > 0);
    !pods::is_ready(pod) && (pods::phase(pod) == "Pending" || crashes || !has_changed)
}

pub fn plan(view: &View<'_>) -> Plan {
    let until_available = |pod: &Arc<Pod>| pods::until_available(pod, view.min_ready(), view.now);
    Plan {
        steps: if view.set.metadata.deletion_timestamp.is_some() {
            Vec::new()
        } else {
            steps(view)
        },
        status: status(view),
        requeue_after: view
            .pods
            .iter()
            .filter_map(until_available)
            .filter(|rest| !rest.is_zero())
            .min(),
    }
}

/// The pods by their ordinal: one slot for each ordinal that the set is to have, and those that
/// have none.
struct Ordinals<'a> {
    replicas: Vec<(i32, Option<&'a Arc<Pod>>)>,
    /// The highest ordinal first.
    condemned: Vec<&'a Arc<Pod>>,
}

fn ordinals<'a>(view: &View<'a>) -> Ordinals<'a> {
    let ordinals = view.ordinals();
    // The work follows the pods that there are: `replicas` may be two billion.
    let mut replicas: Vec<_> = ordinals
        .clone()
        .take(view.pods.len() + BURST)
        .map(|ordinal| (ordinal, None))
        .collect();
    let mut condemned = Vec::new();
    for pod in view.pods {
        let Some(ordinal) = identity::ordinal(view.set, pod) else {
            continue;
        };
        match usize::try_from(ordinal - ordinals.start)
            .ok()
            .and_then(|index| replicas.get_mut(index))
        {
            Some((_, slot)) => *slot = Some(pod),
            None if ordinals.contains(&ordinal) => {}
            None => condemned.push((ordinal, pod)),
        }
    }
    condemned.sort_by_key(|(ordinal, _)| Reverse(*ordinal));
    Ordinals {
        replicas,
        condemned: condemned.into_iter().map(|(_, pod)| pod).collect(),
    }
}

fn steps(view: &View<'_>) -> Vec<Step> {
    let in_order = view.spec.pod_management_policy.as_deref() != Some("Parallel");
    let Ordinals {
        replicas,
        condemned,
    } = ordinals(view);
    let (mut steps, mut created, mut burst) = (Vec::new(), 0, None);
    for (ordinal, slot) in &replicas {
        let Some(pod) = slot else {
            let step = burst
                .is_none_or(|burst| created < burst)
                .then(|| view.missing(*ordinal))
                .flatten();
            if let Some(Step::Create { pod, .. }) = &step {
                burst.get_or_insert_with(|| burst_of(pod));
                created += 1;
            }
            steps.extend(step);
            if in_order {
                return steps;
            }
            continue;
        };
        // A pod that ended is made anew, however it ended; and its name is free only when it is
        // gone.
        if pods::is_finished(pod) {
            if pod.metadata.deletion_timestamp.is_none() {
                steps.push(Step::Delete {
                    pod: (*pod).clone(),
                    condemned: false,
                });
            }
            if in_order {
                return steps;
            }
            continue;
        }
        if view.is_stuck(*ordinal, pod) {
            steps.push(Step::Delete {
                pod: (*pod).clone(),
                condemned: false,
            });
            if in_order {
                return steps;
            }
            continue;
        }
        if in_order && !view.is_available(pod) {
            return steps;
        }
        steps.extend(identity::repaired(pod, *ordinal).map(|pod| Step::Update(Arc::new(pod))));
    }
    // With `OrderedReady`, all replicas are available at this point. An unavailable condemned pod
    // may still be deleted if it is the lowest such pod.
    let first_unavailable = condemned.iter().rev().find(|pod| !view.is_available(pod));
    for pod in &condemned {
        let is_leaving = pod.metadata.deletion_timestamp.is_some();
        let waits = !view.is_available(pod)
            && first_unavailable.is_none_or(|first| !Arc::ptr_eq(first, pod));
        if in_order && (is_leaving || waits) {
            return steps;
        }
        if !is_leaving {
            steps.push(Step::Delete {
                pod: (*pod).clone(),
                condemned: true,
            });
            if in_order {
                return steps;
            }
        }
    }
    if !view.updates_on_delete() && replicas.len() == view.ordinals().len() {
        let outdated = outdated(view, &replicas);
        let new: Vec<_> = outdated
            .into_iter()
            .filter(|step| !steps.contains(step))
            .collect();
        steps.extend(new);
    }
    steps
}

/// The pods to replace by the present template: from the highest ordinal down to the partition, as
/// long as no more are unavailable than may be.
fn outdated(view: &View<'_>, replicas: &[(i32, Option<&Arc<Pod>>)]) -> Vec<Step> {
    let max_unavailable = view
        .rolling()
        .and_then(|rolling| rolling.max_unavailable.as_ref());
    let most = max_unavailable
        .map_or(1, |max| scaled::down(max, replicas.len()))
        .max(1);
    let is_available = |slot: Option<&Arc<Pod>>| slot.is_some_and(|pod| view.is_available(pod));
    // Without a limit only the pods above matter; a limit holds for the whole set.
    let unavailable = replicas
        .iter()
        .filter(|(_, slot)| !is_available(*slot))
        .count();
    let mut spare = if max_unavailable.is_some() {
        most.saturating_sub(unavailable)
    } else {
        most
    };
    let lowest = view.partition();
    let touched = replicas
        .iter()
        .rev()
        .take_while(|(ordinal, _)| *ordinal >= lowest)
        .map(|(_, slot)| *slot);
    let open = touched
        .filter(|slot| !slot.is_some_and(|pod| view.is_updated(pod) && view.is_available(pod)));
    let considered = if max_unavailable.is_some() {
        replicas.len()
    } else {
        1
    };
    let mut steps = Vec::new();
    for pod in open
        .take(considered)
        .flatten()
        .filter(|pod| !view.is_updated(pod) && pods::is_active(pod))
    {
        if view.is_available(pod) {
            if spare == 0 {
                continue;
            }
            spare -= 1;
        }
        steps.push(Step::Delete {
            pod: pod.clone(),
            condemned: false,
        });
    }
    steps
}

fn status(view: &View<'_>) -> StatefulSetStatus {
    let count = |evaluate: &dyn Fn(&Pod) -> bool| {
        i32::try_from(view.pods.iter().filter(|pod| evaluate(pod)).count()).unwrap_or(i32::MAX)
    };
    let (current, update) = (
        meta::name(&view.current.metadata),
        meta::name(&view.update.metadata),
    );
    let of_revision = |name: &str| {
        count(&|pod| identity::revision(pod) == name && pod.metadata.deletion_timestamp.is_none())
    };
    let (replicas, ready) = (count(&|_| true), count(&is_running_and_ready));
    let updated = of_revision(update);
    // An update is complete when all pods have its revision and are ready.
    let is_complete = [replicas, updated, ready] == [view.spec.replicas.unwrap_or(1); 3];
    let number = |number| Some(number).filter(|number| *number != 0);
    StatefulSetStatus {
        replicas,
        ready_replicas: number(ready),
        available_replicas: Some(count(&|pod| {
            is_running_and_ready(pod) && pods::is_available(pod, view.min_ready(), view.now)
        })),
        current_replicas: number(if is_complete {
            updated
        } else {
            of_revision(current)
        }),
        updated_replicas: number(updated),
        current_revision: Some(if is_complete { update } else { current }.to_owned()),
        update_revision: Some(update.to_owned()),
        observed_generation: Some(meta::generation(&view.set.metadata)),
        collision_count: Some(
            view.set
                .status
                .as_ref()
                .and_then(|status| status.collision_count)
                .unwrap_or(0),
        ),
        conditions: view
            .set
            .status
            .as_ref()
            .and_then(|status| status.conditions.clone()),
    }
}

#[cfg(test)]
mod tests;
