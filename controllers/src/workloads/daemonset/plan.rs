//! Which pods of a DaemonSet to make and to delete.

use std::sync::Arc;

use super::node::Verdict;
use super::rollout;
use super::view::{Plan, View};
use crate::objects::{Pod, pods};
use crate::workloads::podcontrol::BURST;

/// What is wrong comes first; when every node has what it should, outdated pods are replaced.
pub fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    for (name, verdict) in &view.nodes {
        let present = view.pods_on(name);
        match verdict {
            Verdict::Runs if present.is_empty() => plan.create.push((*name).to_owned()),
            Verdict::Runs | Verdict::Keeps => tidy(view, name, present, &mut plan),
            Verdict::Refuses => plan.delete.extend(
                present
                    .iter()
                    .filter(|pod| !is_leaving(pod))
                    .map(|pod| (*pod).clone()),
            ),
        }
    }
    // A pod that waits for a node which is gone would wait for ever. One that was bound is the pod
    // collector's.
    let lost = view
        .by_node
        .iter()
        .filter(|(node, _)| !view.nodes.contains_key(*node))
        .flat_map(|(_, pods)| pods);
    plan.delete.extend(
        lost.filter(|pod| pods::node_name(pod).is_empty() && !is_leaving(pod))
            .map(|pod| (*pod).clone()),
    );
    if plan.create.is_empty() && plan.delete.is_empty() && plan.ended.is_empty() {
        rollout::plan(view, &mut plan);
    }
    plan.create.truncate(BURST);
    plan.delete.truncate(BURST);
    plan
}

fn is_leaving(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Leaves one pod on a node, or two while one replaces the other.
fn tidy(view: &View<'_>, node: &str, present: &[&Arc<Pod>], plan: &mut Plan) {
    let (ended, running): (Vec<_>, Vec<_>) = present
        .iter()
        .copied()
        .filter(|pod| !is_leaving(pod))
        .partition(|pod| pods::is_finished(pod));
    plan.ended
        .extend(ended.into_iter().map(|pod| (pod.clone(), node.to_owned())));
    let [oldest, rest @ ..] = running.as_slice() else {
        return;
    };
    if rest.is_empty() {
        return;
    }
    if !rollout::surges(view.spec) {
        plan.delete.extend(rest.iter().map(|pod| (*pod).clone()));
        return;
    }
    let (new, old): (Vec<&Arc<Pod>>, Vec<&Arc<Pod>>) = [*oldest]
        .into_iter()
        .chain(rest.iter().copied())
        .partition(|pod| view.is_updated(pod));
    let surplus = new.iter().skip(1).chain(old.iter().skip(1));
    plan.delete.extend(surplus.map(|pod| (*pod).clone()));
    if let (Some(new), Some(old)) = (new.first(), old.first())
        && (!pods::is_ready(old) || view.is_available(new))
    {
        plan.delete.push((*old).clone());
    }
}

#[cfg(test)]
mod tests;
