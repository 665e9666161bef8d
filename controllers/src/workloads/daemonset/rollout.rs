//! Replacing a DaemonSet's pods by those of a new template, a few nodes at a time.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{DaemonSetSpec, RollingUpdateDaemonSet};

use super::node::Verdict;
use super::view::{Plan, View};
use crate::objects::Pod;
use crate::workloads::scaled;

fn strategy(spec: &DaemonSetSpec) -> Option<&RollingUpdateDaemonSet> {
    spec.update_strategy.as_ref()?.rolling_update.as_ref()
}

fn updates_on_delete(spec: &DaemonSetSpec) -> bool {
    spec.update_strategy
        .as_ref()
        .and_then(|strategy| strategy.type_.as_deref())
        == Some("OnDelete")
}

/// Whether a node may have the new pod beside the old one.
pub fn surges(spec: &DaemonSetSpec) -> bool {
    !updates_on_delete(spec) && max_surge(spec, 100) > 0
}

fn max_surge(spec: &DaemonSetSpec, nodes: usize) -> usize {
    strategy(spec)
        .and_then(|strategy| strategy.max_surge.as_ref())
        .map_or(0, |limit| scaled::up(limit, nodes))
}

/// At least one where there is no surge, or the update could not move.
fn max_unavailable(spec: &DaemonSetSpec, nodes: usize) -> usize {
    let limit = strategy(spec).and_then(|strategy| strategy.max_unavailable.as_ref());
    limit.map_or(1, |limit| scaled::up(limit, nodes)).max(1)
}

/// The pods of one node in an update.
struct Pair<'a> {
    new: Option<&'a Arc<Pod>>,
    old: Option<&'a Arc<Pod>>,
}

/// Nothing if there are more than one new and one old, which is to be tidied first.
fn pair<'a>(view: &View<'_>, pods: &[&'a Arc<Pod>]) -> Option<Pair<'a>> {
    let staying = pods
        .iter()
        .copied()
        .filter(|pod| pod.metadata.deletion_timestamp.is_none());
    let (new, old): (Vec<_>, Vec<_>) = staying.partition(|pod| view.is_updated(pod));
    (new.len() <= 1 && old.len() <= 1).then(|| Pair {
        new: new.first().copied(),
        old: old.first().copied(),
    })
}

pub fn plan(view: &View<'_>, plan: &mut Plan) {
    let wanted = view
        .nodes
        .values()
        .filter(|verdict| **verdict == Verdict::Runs)
        .count();
    match max_surge(view.spec, wanted) {
        _ if updates_on_delete(view.spec) => {}
        0 => replace(view, max_unavailable(view.spec, wanted), plan),
        most => surge(view, most, wanted, plan),
    }
}

/// Deletes old pods; those of the new template follow when they are gone.
fn replace(view: &View<'_>, max_unavailable: usize, plan: &mut Plan) {
    let mut unavailable = 0;
    let mut candidates = Vec::new();
    for (name, verdict) in &view.nodes {
        let present = view.pods_on(name);
        if present.is_empty() && *verdict != Verdict::Runs {
            continue;
        }
        match pair(view, present) {
            Some(Pair {
                new: None,
                old: Some(old),
            }) if view.is_available(old) => candidates.push(old),
            // Nothing is lost with an old pod that is not available anyway.
            Some(Pair {
                new: None,
                old: Some(old),
            }) => {
                plan.delete.push(old.clone());
                unavailable += 1;
            }
            Some(Pair {
                new: Some(new),
                old: None,
            }) if view.is_available(new) => {}
            _ => unavailable += 1,
        }
    }
    let room = max_unavailable.saturating_sub(unavailable);
    plan.delete
        .extend(candidates.into_iter().take(room).cloned());
}

/// Makes new pods beside the old ones, which go when these are available.
fn surge(view: &View<'_>, max_surge: usize, wanted: usize, plan: &mut Plan) {
    let (mut surging, mut available) = (0, 0);
    let (mut candidates, mut stray) = (Vec::new(), Vec::new());
    for (name, verdict) in &view.nodes {
        let Some(Pair { new, old }) = pair(view, view.pods_on(name)) else {
            surging += 1;
            continue;
        };
        available += usize::from(new.into_iter().chain(old).any(|pod| view.is_available(pod)));
        match (new, old) {
            (_, None) => {}
            (Some(new), Some(old)) if view.is_available(new) => plan.delete.push(old.clone()),
            (Some(_), Some(_)) => surging += 1,
            (None, Some(old)) if *verdict != Verdict::Runs => stray.push(old),
            (None, Some(old)) if view.is_available(old) => candidates.push((*name).to_owned()),
            (None, Some(_)) => plan.create.push((*name).to_owned()),
        }
    }
    // Pods on nodes that no longer want them go only when there are enough others.
    plan.delete.extend(
        stray
            .into_iter()
            .take(available.saturating_sub(wanted))
            .cloned(),
    );
    plan.create.extend(
        candidates
            .into_iter()
            .take(max_surge.saturating_sub(surging)),
    );
}
