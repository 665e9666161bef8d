//! What to do next about one ReplicaSet: make pods, delete pods, or neither; and the status that
//! follows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use keelson_objects::surge;

use super::rank::{self, Colocated};
use crate::objects::{Pod, meta, pods};
use crate::workloads::podcontrol::BURST;

/// The type of the condition which reports that pods could not be created or deleted.
const REPLICA_FAILURE: &str = "ReplicaFailure";

/// How many pods to create, or which pods to delete.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Create(usize),
    Delete(Vec<Arc<Pod>>),
}

/// Returns `spec.replicas`, which defaults to 1.
pub fn wanted(set: &ReplicaSet) -> usize {
    let replicas = set.spec.replicas.unwrap_or(1);
    usize::try_from(replicas).unwrap_or(0)
}

/// Returns `spec.replicas` plus one for each pod that will be evicted once its replacement is
/// Ready, up to twice the replicas.
fn wanted_with_surge(set: &ReplicaSet, pods: &[Arc<Pod>], now: Timestamp) -> usize {
    wanted(set) + remaining_surge_times(pods, now).count().min(wanted(set))
}

/// Yields, for each active pod that waits for a replacement before its eviction, how much longer it
/// waits.
fn remaining_surge_times(pods: &[Arc<Pod>], now: Timestamp) -> impl Iterator<Item = Duration> {
    pods.iter()
        .filter(|pod| pods::is_active(pod))
        .filter_map(move |pod| {
            let mark = pod
                .status
                .as_ref()?
                .conditions
                .iter()
                .flatten()
                .find(|condition| condition.type_ == surge::CONDITION)?;
            surge::remaining(mark.last_transition_time.as_ref()?.0, now)
        })
}

fn min_ready_seconds(set: &ReplicaSet) -> i32 {
    set.spec.min_ready_seconds.unwrap_or(0)
}

/// Plans the change, if the number of active pods is not what it should be. `pods` are all pods
/// that the ReplicaSet controls, `colocated` counts the pods of the whole workload by node.
pub fn plan(
    set: &ReplicaSet,
    pods: &[Arc<Pod>],
    colocated: &Colocated,
    now: Timestamp,
) -> Option<Change> {
    if set.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let mut active: Vec<Arc<Pod>> = pods
        .iter()
        .filter(|pod| pods::is_active(pod))
        .cloned()
        .collect();
    let wanted = wanted_with_surge(set, pods, now);
    match active.len() {
        count if count < wanted => Some(Change::Create((wanted - count).min(BURST))),
        count if count > wanted => {
            rank::sort(&mut active, colocated, now);
            active.truncate((count - wanted).min(BURST));
            Some(Change::Delete(active))
        }
        _ => None,
    }
}

/// Computes the ReplicaSet's status from its pods. `failure` is the error of the last attempt to
/// create or delete pods.
pub fn status(
    set: &ReplicaSet,
    pods: &[Arc<Pod>],
    failure: Option<&str>,
    now: Timestamp,
) -> ReplicaSetStatus {
    let before = set.status.clone().unwrap_or_default();
    let min_ready = min_ready_seconds(set);
    let template = set.spec.template.as_ref();
    let template_labels = template.and_then(|template| template.metadata.as_ref()?.labels.as_ref());
    let active: Vec<&Arc<Pod>> = pods.iter().filter(|pod| pods::is_active(pod)).collect();
    let count = |evaluate: &dyn Fn(&Pod) -> bool| active.iter().filter(|pod| evaluate(pod)).count();
    let mut status = ReplicaSetStatus {
        replicas: saturating_i32(active.len()),
        fully_labeled_replicas: nonzero(count(&|pod| has_labels(pod, template_labels))),
        ready_replicas: nonzero(count(&pods::is_ready)),
        available_replicas: nonzero(count(&|pod| pods::is_available(pod, min_ready, now))),
        terminating_replicas: Some(saturating_i32(
            pods.iter().filter(|pod| pods::is_terminating(pod)).count(),
        )),
        observed_generation: Some(meta::generation(&set.metadata)),
        conditions: before.conditions,
    };
    update_failure_condition(
        &mut status,
        failure,
        active.len() < wanted_with_surge(set, pods, now),
        now,
    );
    status
}

/// Computes the status with fresh counts but unchanged conditions, for rounds in which earlier
/// creates or deletes are still pending.
pub fn status_keeping_conditions(
    set: &ReplicaSet,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> ReplicaSetStatus {
    let conditions = set
        .status
        .as_ref()
        .and_then(|status| status.conditions.clone());
    ReplicaSetStatus {
        conditions,
        ..status(set, pods, None, now)
    }
}

/// Converts a count to the API's `i32`, saturating at its maximum.
pub fn saturating_i32(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// Converts a count for a status field that is omitted when it is zero.
fn nonzero(count: usize) -> Option<i32> {
    Some(saturating_i32(count)).filter(|count| *count != 0)
}

fn has_labels(pod: &Pod, labels: Option<&BTreeMap<String, String>>) -> bool {
    let pod_labels = pod.metadata.labels.as_ref();
    labels
        .into_iter()
        .flatten()
        .all(|(key, value)| pod_labels.and_then(|labels| labels.get(key)) == Some(value))
}

/// Adds the `ReplicaFailure` condition after a failure, and removes it when there is none.
fn update_failure_condition(
    status: &mut ReplicaSetStatus,
    failure: Option<&str>,
    creating: bool,
    now: Timestamp,
) {
    let conditions = status.conditions.get_or_insert_default();
    let noted = conditions
        .iter()
        .any(|condition| condition.type_.as_deref() == Some(REPLICA_FAILURE));
    match failure {
        Some(message) if !noted => conditions.push(ReplicaSetCondition {
            type_: Some(REPLICA_FAILURE.to_owned()),
            status: Some("True".to_owned()),
            reason: Some(
                if creating {
                    "FailedCreate"
                } else {
                    "FailedDelete"
                }
                .to_owned(),
            ),
            message: Some(message.to_owned()),
            last_transition_time: Some(meta::time(now)),
        }),
        None if noted => {
            conditions.retain(|condition| condition.type_.as_deref() != Some(REPLICA_FAILURE))
        }
        _ => {}
    }
    if conditions.is_empty() {
        status.conditions = None;
    }
}

/// Returns the time until the next ready pod becomes available or a surge ends, which no event
/// would announce.
pub fn requeue_after(set: &ReplicaSet, pods: &[Arc<Pod>], now: Timestamp) -> Option<Duration> {
    let min_ready = min_ready_seconds(set);
    pods.iter()
        .filter(|pod| pods::is_active(pod))
        .filter_map(|pod| pods::until_available(pod, min_ready, now))
        .filter(|rest| !rest.is_zero())
        .chain(remaining_surge_times(pods, now))
        .min()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::fixtures::{Sketch, replica_set};
    use super::*;
    use crate::objects::fixtures::{now, object};

    fn running(name: &str) -> Sketch {
        Sketch::new(name).node("n1").phase("Running")
    }

    #[test]
    fn changes() {
        let three = || vec![running("a").pod(), running("b").pod(), running("c").pod()];
        let cases = [
            (3, three(), None),
            (5, three(), Some(Change::Create(2))),
            (5000, three(), Some(Change::Create(BURST))),
            (0, vec![], None),
            // What ended or leaves is no replica.
            (
                1,
                vec![running("a").phase("Failed").pod()],
                Some(Change::Create(1)),
            ),
            (
                1,
                vec![running("a").leaving().pod()],
                Some(Change::Create(1)),
            ),
        ];
        for (wanted, pods, expected) in cases {
            let planned = plan(&replica_set(wanted, 0), &pods, &Colocated::new(), now());
            assert_eq!(planned, expected, "{wanted} of {}", pods.len());
        }
    }

    #[test]
    fn a_pod_that_awaits_its_replacement_gets_one_until_the_mark_expires() {
        let mut marked = Arc::unwrap_or_clone(running("a").pod());
        let mark =
            object(json!({"type": surge::CONDITION, "lastTransitionTime": meta::time(now())}));
        marked.status.get_or_insert_default().conditions = Some(vec![mark]);
        let pods = [Arc::new(marked)];
        let planned = |wanted, at| plan(&replica_set(wanted, 0), &pods, &Colocated::new(), at);
        assert_eq!(planned(1, now()), Some(Change::Create(1)));
        assert_eq!(
            requeue_after(&replica_set(1, 0), &pods, now()),
            Some(surge::LIFETIME)
        );
        assert_eq!(planned(1, now() + surge::LIFETIME), None);
        assert_eq!(planned(0, now()), Some(Change::Delete(pods.to_vec())));
    }

    #[test]
    fn the_cheapest_pods_go() {
        let pods = vec![
            running("ready").ready_for(100).pod(),
            running("unready").pod(),
            Sketch::new("unassigned").pod(),
        ];
        let Some(Change::Delete(gone)) = plan(&replica_set(1, 0), &pods, &Colocated::new(), now())
        else {
            panic!("nothing is deleted");
        };
        let names: Vec<_> = gone.iter().map(|pod| meta::name(&pod.metadata)).collect();
        assert_eq!(names, ["unassigned", "unready"]);
    }

    #[test]
    fn a_set_that_leaves_changes_nothing() {
        let mut set = replica_set(3, 0);
        set.metadata.deletion_timestamp = Some(meta::time(now()));
        assert_eq!(plan(&set, &[], &Colocated::new(), now()), None);
    }

    #[test]
    fn counts_of_the_status() {
        let pods = vec![
            running("available")
                .ready_for(60)
                .label("tier", "front")
                .pod(),
            running("ready").ready_for(10).pod(),
            running("running").pod(),
            running("leaving").ready_for(60).leaving().pod(),
            running("ended").phase("Succeeded").pod(),
        ];
        let set = replica_set(3, 30);
        let status = status(&set, &pods, None, now());
        assert_eq!(status.replicas, 3);
        assert_eq!(status.fully_labeled_replicas, Some(3));
        assert_eq!(status.ready_replicas, Some(2));
        assert_eq!(status.available_replicas, Some(1));
        assert_eq!(status.terminating_replicas, Some(1));
        assert_eq!(status.observed_generation, Some(3));
        assert_eq!(status.conditions, None);
        assert_eq!(
            requeue_after(&set, &pods, now()),
            Some(Duration::from_secs(20))
        );
        assert_eq!(requeue_after(&replica_set(3, 0), &pods, now()), None);
    }

    #[test]
    fn failures_come_and_go() {
        let mut set = replica_set(3, 0);
        let failed = status(&set, &[], Some("quota exceeded"), now());
        let condition = &failed.conditions.as_ref().expect("a condition")[0];
        assert_eq!(condition.reason.as_deref(), Some("FailedCreate"));
        assert_eq!(condition.message.as_deref(), Some("quota exceeded"));
        set.status = Some(failed.clone());
        // A failure that goes on keeps its first words.
        assert_eq!(status(&set, &[], Some("other words"), now()), failed);
        assert_eq!(status(&set, &[], None, now()).conditions, None);
    }
}
