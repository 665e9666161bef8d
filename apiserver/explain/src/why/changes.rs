//! From the history: what changed before something broke, and writers that undo each other.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::rc::Rc;

use keelson_grpc::observation::Seen;

use super::prelude::*;
use crate::view::history::{Change, Field};

/// Seconds within which a write counts as the reaction to the one before, and for which that is
/// reported.
const REACTION: i64 = 600;
/// Kinds whose creation can break what has worked.
const RESTRICTIONS: [&str; 3] = ["NetworkPolicy", "ResourceQuota", "LimitRange"];
/// Seconds within which the objects of one file are made.
const APPLY: i64 = 5;
/// A change has rolled out well once its pods have worked for so many seconds.
const PROVEN: i64 = 30;
/// Several writers change these fields back and forth by design, such as a drain and whoever
/// uncordons.
const ALTERNATING: [&str; 3] = ["status", "metadata.finalizers", "spec.unschedulable"];
const MAX_SIBLINGS: usize = 20;
const MAX_CHANGES: usize = 2;

/// Adds the last changes that can have brought each problem about, and returns their revisions.
pub fn add_to<'a>(
    inquiry: &Inquiry,
    problems: impl Iterator<Item = &'a mut Problem>,
) -> BTreeSet<i64> {
    let mut told = BTreeSet::new();
    // Any rollout meets the old pod's lock, and so would the one that goes back.
    let is_locked =
        |it: &Problem| matches!(it.cause, Cause::Pod(CrashedBySpec(.., LogHint::Locked)));
    for problem in problems.filter(|problem| !problem.cause.is(Tag::NoUndo) && !is_locked(problem))
    {
        for (change, may_undo) in suspects(inquiry, problem) {
            if !told.insert(change.revision) {
                continue;
            }
            let detail = describe(inquiry, change, may_undo);
            let is_offered = matches!(detail, Detail::Changed(.., Some(_)));
            let others = is_offered.then(|| other_users(inquiry, problem, change.object()));
            problem.details.push(detail);
            problem.details.extend(others.flatten());
        }
    }
    told
}

/// Returns the newest first, each with whether to offer its undoing.
fn suspects<'a>(inquiry: &'a Inquiry, problem: &Problem) -> Vec<(&'a Change, bool)> {
    let chain = problem.chain.iter().rev().map(|link| &link.object);
    let pod = problem.pod(inquiry);
    let is_in_template = problem.cause.is(Tag::InTemplate) || problem.object.kind == "Pod";
    let is_pull = problem.cause.reason() == "ImagePullFailed";
    let template: Vec<Ref> = match &pod {
        _ if !is_in_template => Vec::new(),
        Some(pod) => pod
            .all_uses()
            .filter(|_| !problem.cause.is(Tag::Unstarted))
            .map(|used| used.object)
            .chain([inquiry.workload_of(pod), pod.to_ref()])
            .collect(),
        None => chain.take(2).cloned().collect(),
    };
    let (pod_age, mut seen) = (
        pod.as_ref().map_or(0, |pod| inquiry.age(pod.created)),
        HashSet::new(),
    );
    let suspects = inquiry
        .sources
        .recent_changes()
        .iter()
        .rev()
        .filter_map(|change| {
            let object = change.object();
            let is_role = matches!(&*object.kind, "Role" | "RoleBinding")
                && object.namespace == problem.object.namespace;
            let is_at_fault = (object == problem.object && object.kind != "Pod")
                || (problem.involved.contains(&object) && object.kind != "Node")
                || (is_role && matches!(problem.cause, Cause::Admission(Forbidden(..))));
            // `revert` leaves finalizers and owners as they are. Scaling and a restart change no
            // pod.
            let is_harmless = |it: &Field| match is_at_fault {
                true => it.is_below(&["metadata.finalizers", "metadata.ownerReferences"]),
                false => {
                    it.is_below(&["metadata", "spec.replicas"])
                        || it.path.contains("/restartedAt")
                        || (is_pull && !can_break_pull(it))
                }
            };
            let can_break = match &*change.action {
                // One that came with the pods has broken nothing that worked.
                "created" => {
                    RESTRICTIONS.contains(&&*object.kind)
                        && inquiry.age(change.time) + APPLY < pod_age
                }
                "updated" => !change.edits().all(is_harmless),
                action => action == "deleted" && object.kind != "Pod",
            };
            let is_suspect =
                can_break && (is_at_fault || template.contains(&object)) && seen.insert(object);
            let has_proven = || {
                pod.as_ref()
                    .is_some_and(|pod| has_rolled_out(inquiry, pod, change))
            };
            is_suspect.then(|| (change, is_at_fault || !has_proven()))
        });
    suspects.take(MAX_CHANGES).collect()
}

/// Returns true for a field of a pod's template that decides which images are pulled, or how.
fn can_break_pull(field: &Field) -> bool {
    let in_pod = field.path.rsplit("spec.").next().unwrap_or_default();
    match in_pod.split_once(']') {
        Some((list, rest)) if list.to_ascii_lowercase().contains("containers[") => {
            rest.is_empty() || rest.starts_with(".image")
        }
        _ => [
            "imagePull",
            "serviceAccount",
            "containers",
            "initContainers",
        ]
        .iter()
        .any(|name| in_pod.starts_with(name)),
    }
}

/// Names the other workloads that the undoing of a change to a ConfigMap or a Secret would reach.
fn other_users(inquiry: &Inquiry, problem: &Problem, object: Ref) -> Option<Detail> {
    if !matches!(&*object.kind, "ConfigMap" | "Secret") {
        return None;
    }
    let own = problem.pod(inquiry).map(|pod| inquiry.workload_of(&pod));
    let users = inquiry
        .mentioning::<Pod>(&object.namespace, &format!("\"{}\"", object.name))
        .filter(|pod| !pod.has_ended() && pod.all_uses().any(|used| used.object == object))
        .map(|pod| inquiry.workload_of(&pod));
    let others = BTreeSet::from_iter(users.filter(|user| Some(user) != own.as_ref()));
    List::if_any(others).map(|others| Detail::UndoReaches(object, others))
}

/// Returns true if this pod, another of its workload, or the pods before it worked with the change.
fn has_rolled_out(inquiry: &Inquiry, pod: &Pod, change: &Change) -> bool {
    let changed = inquiry.age(change.time);
    let workload: Option<Workload> = inquiry.controllers(pod).last().and_then(|it| it.read());
    let siblings = workload
        .iter()
        .flat_map(|it| inquiry.selected(PODS, &it.namespace, &it.spec.selector.parse()));
    let works_with_it = |sibling: Pod| {
        let has_worked = sibling.is_ready() && inquiry.age(sibling.ready_since()) >= PROVEN;
        has_worked
            && sibling.created >= change.time
            && inquiry.workload_of(&sibling) == inquiry.workload_of(pod)
    };
    if Pod::each(siblings.take(MAX_SIBLINGS)).any(works_with_it) {
        return true;
    }
    let workload = workload.filter(|it| it.to_ref() == change.object());
    let is_replacement = workload.is_some_and(|it| match it.status.conditions.get("Progressing") {
        Some(rollout) => {
            rollout.reason == "NewReplicaSetAvailable" && rollout.updated < pod.created
        }
        None => {
            it.group == "apps"
                && !it.has_outdated_pods()
                && changed - inquiry.age(pod.created) >= 10 * PROVEN
        }
    });
    let has_restarted = pod.statuses().any(|status| status.restart_count > 0);
    // A container reads a ConfigMap at its start, so one that is older than the change proves
    // nothing.
    let (events, is_newer) = (inquiry.events(pod), pod.created >= change.time);
    let started = events
        .iter()
        .filter(|it| it.reason == "Started")
        .map(|it| it.first)
        .max()
        .filter(|_| is_newer);
    let warnings = events
        .iter()
        .filter(|it| it.r#type == "Warning" && Some(it.last) >= started);
    let trouble = warnings.map(|it| inquiry.age(it.first)).max().unwrap_or(0);
    let has_worked = started.is_some_and(|started| inquiry.age(started) - trouble >= PROVEN);
    is_replacement
        || (pod.is_ready() && !has_restarted)
        || (has_worked && pod.ready_since() > pod.status.start_time)
}

fn describe(inquiry: &Inquiry, change: &Change, may_undo: bool) -> Detail {
    let (age, author, object) = (
        Age(inquiry.age(change.time)),
        change.author(),
        change.object(),
    );
    let exists = inquiry
        .entry(change.resource(), &object.namespace, &object.name)
        .found()
        .is_some();
    match &*change.action {
        "created" => Detail::Created(age, author, object),
        "deleted" if exists => Detail::Replaced(age, author, object),
        "deleted" => Detail::Deleted(age, author, object),
        _ => {
            let history = if may_undo {
                inquiry.sources.history_of(change.resource(), &object)
            } else {
                Rc::default()
            };
            let before = history
                .iter()
                .rev()
                .find(|earlier| earlier.revision < change.revision);
            let is_meant =
                |it: &Field| !it.is_below(&["status"]) && !it.path.contains("kubernetes.io/");
            let later = history
                .iter()
                .filter(|it| it.revision > change.revision && it.fields.iter().any(is_meant));
            let undo = before.map(|before| (before.revision, later.count()));
            Detail::Changed(age, author, object, change.edits().collect(), undo)
        }
    }
}

/// Checks one object, or all whose recent changes repeat.
pub fn conflicts(inquiry: &Inquiry, object: Option<&Meta>) -> Vec<Problem> {
    let (wanted, mut written, mut suspects) =
        (object.map(Meta::to_ref), HashSet::new(), BTreeMap::new());
    for change in inquiry.sources.recent_changes() {
        // What undoes a change may be a component, whose own changes are not among these.
        let mut repeats = || {
            change
                .fields
                .iter()
                .filter(|it| !written.insert((change.object(), &it.path, &it.new)))
                .count()
        };
        let is_recent = change.action == "updated" && inquiry.age(change.time) <= REACTION;
        if is_recent
            && wanted
                .as_ref()
                .map_or_else(|| repeats() > 0, |wanted| *wanted == change.object())
        {
            suspects.insert(change.object(), change.resource());
        }
    }
    let histories = suspects
        .into_iter()
        .map(|(object, resource)| inquiry.sources.history_of(resource, &object));
    histories
        .filter_map(|history| conflict(inquiry, &history))
        .collect()
}

/// A component that clears one of Keelson's own annotations has carried out a request, such as a
/// volume's rollback. Components also hand fields to each other, as in a failover, and an
/// autoscaler goes up and down.
fn is_undo((first, written): (&Change, &Field), (second, field): (&Change, &Field)) -> bool {
    let is_request = field.is_below(&[
        "metadata.annotations[keelson.dev/",
        "metadata.labels[keelson.dev/",
    ]);
    field.new == written.old
        && !(second.is_by_component() && (is_request || first.is_by_component()))
}

/// A person who takes a change back is no conflict. A program that takes another's back is one at
/// the first time.
fn conflict(inquiry: &Inquiry, changes: &[Change]) -> Option<Problem> {
    let mut by_path = BTreeMap::<&str, Vec<(&Change, &Field)>>::new();
    for change in changes
        .iter()
        .filter(|it| it.action == "updated" && inquiry.age(it.time) <= 2 * REACTION)
    {
        for field in change
            .fields
            .iter()
            .filter(|it| !it.hidden && !it.is_below(&ALTERNATING))
        {
            by_path
                .entry(&field.path)
                .or_default()
                .push((change, field));
        }
    }
    let conflicts = by_path.into_values().filter_map(|writes| {
        let undos: Vec<_> = writes
            .windows(2)
            .filter(|pair| is_undo(pair[0], pair[1]))
            .collect();
        let &[(undone, _), (undoing, field)] = *undos.last()? else {
            return None;
        };
        let is_other = (&undone.user, &undone.manager) != (&undoing.user, &undoing.manager);
        let is_by_tool = ["kubectl", "helm", "keelson"]
            .iter()
            .any(|tool| undoing.manager.starts_with(tool));
        let is_person = is_by_tool && !undoing.user.starts_with("system:");
        let is_repeated = undos.len() >= 3;
        let times = Times(Seen {
            count: undos.len() as u64,
            seconds_ago: inquiry.age(undoing.time).max(0) as u32,
        });
        let problem = WritersConflict(undone.author(), undoing.author(), field.path.clone(), times)
            .at(undone.object());
        let problem = problem
            .detail(Detail::Sets(field.to_string()))
            .advisory(!(is_repeated && is_other));
        (times.ago() <= REACTION && (is_repeated || (is_other && !is_person)))
            .then_some((undos.len(), problem))
    });
    conflicts
        .max_by_key(|(times, _)| *times)
        .map(|(_, problem)| problem)
}
