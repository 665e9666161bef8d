//! What changed just before a problem began: objects, settings, versions, pushed images and
//! reboots.
//!
//! These are listed because the problem's objects [depend](super::dependencies) on them, and for
//! their time. So nothing is concluded from them, and no way back is offered. An overview goes into
//! archives for bug reports, so the fields of objects are named without their values.

use std::collections::{BTreeMap, BTreeSet};

use keelson_questions::findings::AGENT_SETTINGS;

use super::dependencies::Dependencies;
use super::prelude::*;
use super::symptoms;
use crate::view::history::{Change, Field};

/// A change counts from so many seconds before a problem began.
const LEAD: i64 = 900;
/// Times are in seconds, and by the clocks of different machines.
const SKEW: i64 = 10;
/// A node reports a reboot or a setting when its agent is back, and its pods' trouble may have
/// begun when it left.
const RETURN: i64 = 300;
/// Observations do not say when they began, and are kept for so many seconds. A warning that is
/// older has ceased.
const RETENTION: i64 = 600;
const MAX_NODES: usize = 3;
const MAX_CHANGES: usize = 5;

/// `told` has the revisions that the report names already.
pub fn add_to(inquiry: &Inquiry, problem: &mut Problem, told: &BTreeSet<i64>) {
    if problem.is_advisory {
        return;
    }
    let (pod, mut nodes) = (problem.pod(inquiry), symptoms::nodes_of(inquiry, problem));
    nodes.truncate(MAX_NODES);
    let began = problem
        .began
        .0
        .map(|_| problem.began)
        .or_else(|| onset(inquiry, pod.as_ref()?));
    let began = began.map(|time| inquiry.age(time));
    let (oldest, newest) = (began.unwrap_or(RETENTION) + LEAD, began.unwrap_or(0));
    let is_within = |time: Time, slack: i64| {
        time.0.is_some() && (newest - slack..=oldest).contains(&inquiry.age(time))
    };

    let mut changes = Vec::new();
    for node in &nodes {
        let history = inquiry.sources.history_of(NODES, &node.to_ref());
        let updates = history
            .iter()
            .filter(|change| change.action == "updated" && is_within(change.time, RETURN));
        changes.extend(updates.flat_map(|change| {
            change
                .fields
                .iter()
                .filter_map(|it| Some((change.time, of_machine(node, it)?)))
        }));
    }
    for image in BTreeSet::from_iter(
        pod.iter()
            .flat_map(Pod::containers)
            .map(|container| &container.image),
    ) {
        let pushed = pod
            .as_ref()
            .and_then(|pod| inquiry.sources.pushed(pod, image));
        changes.extend(
            pushed
                .filter(|it| is_within(it.time, SKEW))
                .map(|it| (it.time, Changed::Pushed(image.clone()))),
        );
    }
    // A cause in one object has that object's own changes among its details.
    if problem.is_symptom() || problem.object.kind == "Node" || problem.cause.is(Tag::OfCluster) {
        let applied = inquiry
            .sources
            .settings_applied()
            .iter()
            .filter(|time| is_within(**time, SKEW));
        changes.extend(applied.map(|time| (*time, Changed::SharedSettings)));
        let (all, mut seen) = (
            inquiry.sources.changes_between(oldest, newest - SKEW),
            BTreeSet::new(),
        );
        let dependencies = Dependencies::of(inquiry, problem, &nodes);
        let related = all
            .iter()
            .rev()
            .filter(|it| is_within(it.time, SKEW) && dependencies.are_touched_by(it));
        let objects = related
            .filter(|change| !told.contains(&change.revision) && seen.insert(change.object()));
        changes.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
        changes.extend(
            objects
                .take(MAX_CHANGES)
                .map(|change| (change.time, of_object(change))),
        );
    }
    // Machines change seldom, so edits of objects must not displace that.
    changes.truncate(MAX_CHANGES);
    changes.sort_by_key(|(time, _)| std::cmp::Reverse(*time));
    let dated = changes
        .into_iter()
        .map(|(time, what)| (inquiry.age(time), what));
    problem.changes = dated
        .map(|(age, what)| Preceding { age, began, what })
        .collect();
}

/// Returns when a pod's trouble began. One that crashes is ready in between, so its warnings may go
/// further back than its condition.
fn onset(inquiry: &Inquiry, pod: &Pod) -> Option<Time> {
    if pod.is_ready()
        && pod
            .statuses()
            .all(|status| status.last_state.terminated.is_none())
    {
        return None;
    }
    let events = inquiry.events(pod);
    // What had held up its first start has passed.
    let started = events
        .iter()
        .filter(|it| it.reason == "Started")
        .map(|it| it.first)
        .min();
    let is_current = |it: &&Event| inquiry.age(it.last) <= RETENTION && started <= Some(it.last);
    let events = events
        .iter()
        .filter(|it| it.r#type == "Warning")
        .filter(is_current);
    let times = events
        .map(|event| event.first)
        .chain([pod.ready_since().max(pod.created)]);
    times.filter(|time| time.0.is_some()).min()
}

/// Reads a field that the node's agent has written.
fn of_machine(node: &Node, field: &Field) -> Option<Changed> {
    let (node, old, new) = (node.to_ref(), field.old.string()?, field.new.string()?);
    let what = match &*field.path {
        "status.nodeInfo.bootID" => return Some(Changed::Rebooted(node)),
        "status.nodeInfo.kubeletVersion" => "Keelson",
        "status.nodeInfo.kernelVersion" => "the kernel",
        "status.nodeInfo.containerRuntimeVersion" => "the container runtime",
        path if *path == format!("metadata.annotations[{AGENT_SETTINGS}]") => {
            return List::if_any(differences(&old, &new))
                .map(|settings| Changed::AgentSettings(node, settings));
        }
        _ => return None,
    };
    Some(Changed::Version(node, what, old, new))
}

fn differences(old: &str, new: &str) -> Vec<String> {
    let [old, new] = [old, new]
        .map(|all| BTreeMap::from_iter(all.split(' ').filter_map(|it| it.split_once('='))));
    let changed = BTreeSet::from_iter(old.keys().chain(new.keys()))
        .into_iter()
        .filter(|it| old.get(*it) != new.get(*it));
    let describe = |name: &&str| {
        let [old, new] = [&old, &new].map(|all| all.get(name).copied().unwrap_or("nothing"));
        format!("{name} from {old} to {new}")
    };
    changed.map(describe).collect()
}

fn of_object(change: &Change) -> Changed {
    let verb = match &*change.action {
        "created" => "created",
        "updated" => "changed",
        _ => "deleted",
    };
    let fields = List::if_any(change.edits().map(|field| &field.path))
        .filter(|_| change.action == "updated");
    Changed::Object(change.author(), verb, change.object(), fields)
}
