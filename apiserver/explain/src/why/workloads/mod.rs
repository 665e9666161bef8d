//! Deployments, and the kinds that keep up pods themselves.

pub mod autoscalers;
pub mod batch;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use keelson_objects::selector::label::Selector;

use super::admission;
use crate::why::prelude::*;

/// Seconds for which a pod that its node has ended, and that was replaced, still counts.
const RECENT: i64 = 600;
/// Seconds after which controllers that have written no status are taken to be absent.
const SILENCE: i64 = 30;

fn state(workload: &Workload) -> String {
    let (ready, updated) = (
        workload.status.ready_replicas,
        workload.status.updated_replicas,
    );
    let state = format!("has {ready} of {} pods ready", workload.wanted());
    let is_rolling = ready > 0 && workload.has_outdated_pods();
    if is_rolling {
        format!("{state}, in a rollout that has made {updated} of the new version")
    } else {
        state
    }
}

pub fn deployment(inquiry: &Inquiry, deployment: &Workload) -> Finding {
    let mut sets = inquiry.memory.hold(Any::each(inquiry.owned(
        REPLICA_SETS,
        deployment,
        &deployment.spec.selector,
    )));
    sets.sort_by_key(|set| {
        Reverse(
            set.annotation(REVISION)
                .and_then(|revision| revision.parse::<i64>().ok()),
        )
    });
    let (mut problems, conditions) = (inquiry.follow_all(sets), &deployment.status.conditions);
    problems
        .iter_mut()
        .for_each(|problem| waits_for_itself(deployment, problem));
    let rejected =
        |condition: &Condition| admission::rejected(inquiry, deployment, &condition.message);
    if problems.is_empty() {
        problems.extend(conditions.if_true("ReplicaFailure").and_then(rejected));
    }
    if deployment.spec.paused && deployment.status.updated_replicas < deployment.wanted() {
        problems.push(Paused.of(deployment));
    }
    problems.extend(match conditions.if_false("Progressing") {
        _ if !problems.is_empty() => None,
        Some(stalled) if stalled.reason == "ReplicaSetCreateError" => rejected(stalled),
        Some(stalled) => Some(RolloutStalled(stalled.message.clone()).of(deployment)),
        None => of_itself(inquiry, deployment),
    });
    Finding::new(state(deployment), problems)
}

/// A rolling update starts a pod before it ends the old one, which may have what the new one needs.
fn waits_for_itself(deployment: &Workload, problem: &mut Problem) {
    let (status, wanted) = (&deployment.status, deployment.wanted());
    let is_exclusive = |it: &Obstacle| {
        matches!(
            it,
            Obstacle::HostPort | Obstacle::AntiAffinity | Obstacle::ClaimInUse
        )
    };
    let cause = match &problem.cause {
        _ if status.ready_replicas == 0 => return,
        Cause::Admission(QuotaExceeded(..)) if status.ready_replicas >= wanted => OldPodFillsQuota,
        _ if status.replicas <= wanted => return,
        Cause::Pod(Unschedulable(_, obstacles, _)) if obstacles.iter().any(is_exclusive) => {
            OldPodInTheWay
        }
        Cause::Pod(AttachFailed(message)) if recorded::is_attached_elsewhere(message) => {
            OldPodHasVolume
        }
        _ => return,
    };
    problem.deepen(cause(deployment.to_ref()));
}

pub fn set(inquiry: &Inquiry, set: &Workload) -> Finding {
    let has_only_events = matches!(&*set.kind, "StatefulSet" | "DaemonSet");
    let rejected = match set.status.conditions.if_true("ReplicaFailure") {
        Some(failure) => admission::rejected(inquiry, set, &failure.message),
        None if has_only_events && set.status.replicas < set.wanted() => {
            admission::last_failure(inquiry, set)
        }
        None => None,
    };
    let mut pods = inquiry.suspects(inquiry.owned(PODS, set, &set.spec.selector));
    pods.retain(|pod| !pod.has_failed() || (set.wanted() > 0 && is_recent_loss(inquiry, pod)));
    let finding = Finding::new(state(set), rejected).and(inquiry.follow_all(pods));
    if finding.problems.is_empty() {
        finding.and(of_itself(inquiry, set))
    } else {
        finding
    }
}

/// Finds what is left to say of a workload in whose pods nothing was found.
fn of_itself(inquiry: &Inquiry, workload: &Workload) -> Option<Problem> {
    let (age, strategy) = (
        inquiry.age(workload.created),
        &workload.spec.update_strategy,
    );
    if workload.status.observed_generation == 0 {
        return (age >= SILENCE).then(|| ControllersSilent(Age(age)).of(workload).shared(""));
    }
    let cause = match (
        &*workload.kind,
        workload.wanted(),
        strategy.rolling_update.partition,
    ) {
        ("DaemonSet", 0, _) => {
            NoNodeMatches(List::pairs(&workload.spec.template.spec.node_selector))
        }
        (_, 0, _) if workload.controller_kind() != Some("Deployment") => ScaledToZero,
        _ if strategy.r#type == "OnDelete" && workload.has_outdated_pods() => UpdatedOnDelete,
        (.., partition @ 1..) if workload.has_outdated_pods() => Partitioned(partition),
        ("DaemonSet", ..) if inquiry.is_direct() => {
            TaintNotTolerated(tainted_nodes(inquiry, workload)?)
        }
        _ => return None,
    };
    Some(cause.of(workload))
}

/// Returns the nodes that a DaemonSet selects, and leaves out for their taints.
fn tainted_nodes(inquiry: &Inquiry, set: &Workload) -> Option<List> {
    let spec = Some(&set.spec.template.spec).filter(|spec| spec.affinity.is_none())?;
    let pods = Pod::each(inquiry.owned(PODS, set, &set.spec.selector));
    let (used, selector) = (
        BTreeSet::from_iter(pods.map(|it| it.spec.node_name)),
        Selector::from_labels(&spec.node_selector),
    );
    let repels = |taint: &&Taint| {
        let is_tolerated = spec
            .tolerations
            .iter()
            .any(|it| it.key.is_empty() || it.key == taint.key);
        !is_tolerated
            && taint.effect != "PreferNoSchedule"
            && !taint.key.starts_with("node.kubernetes.io/")
    };
    let left_out = Node::each(inquiry.search(NODES, "", |node| {
        !used.contains(node.name()) && selector.matches(node)
    }));
    List::if_any(left_out.filter_map(|node| {
        node.spec
            .taints
            .iter()
            .find(repels)
            .map(|taint| format!("{} ({}:{})", node.name, taint.key, taint.effect))
    }))
}

/// Failed pods stay around after they were replaced. They matter while the same is likely to happen
/// to their replacements.
pub fn is_recent_loss(inquiry: &Inquiry, pod: &Pod) -> bool {
    !matches!(&*pod.status.reason, "Terminated" | "NodeShutdown")
        && inquiry.age(pod.created) < RECENT
}
