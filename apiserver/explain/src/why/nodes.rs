//! Nodes, the paths between them, their drains, and the store and backups of the servers.

use std::collections::BTreeSet;

use apiserver_core::backups::{self, Backups};
use keelson_objects::storage::damage::{IMAGES_DAMAGED, PODS_STALLED, VOLUMES_LOST};
use keelson_wire::observation::{Strain, strain::Kind};

use super::prelude::*;
use crate::budgets::{Blocked, Budgets};
use crate::storage::health::Alarm;

/// Returns the problems in a node's conditions other than `Ready`.
pub fn conditions(node: &Node) -> impl Iterator<Item = Problem> {
    node.status.conditions.0.iter().filter(|condition| condition.status == "True").filter_map(|condition| {
        let cause = match &*condition.r#type {
            "ProcessHung" => ProcessHung,
            // The others are as old as the agent's last report.
            _ if !node.is_ready() => return None,
            "PodTrafficBlocked" => PodTrafficBlocked,
            "MemoryPressure" => MemoryPressure,
            "DiskPressure" => DiskPressure,
            "PIDPressure" => PIDPressure,
            "NetworkUnavailable" => NetworkUnavailable,
            IMAGES_DAMAGED => ImagesDamaged,
            VOLUMES_LOST => VolumesLost,
            PODS_STALLED => PodsStalled,
            _ => return None,
        };
        Some(cause(condition.message.clone()).of(node).shared(&node.name))
    })
}

pub fn strain(node: Ref, strain: &Strain) -> Option<Problem> {
    let (disk, amount, total) = (strain.disk.clone(), strain.amount, strain.total);
    let cause = match strain.kind() {
        Kind::VolumeBytes => DiskFull(disk, amount, total),
        Kind::VolumeInodes => DiskWithoutInodes(disk, amount, total),
        Kind::VolumeFailed => DiskFailed(disk),
        Kind::Pids => NodeOutOfPids(strain.name.clone(), amount, total),
        Kind::Conntrack => ConntrackFull(amount, total),
        _ => return None,
    };
    Some(cause.at(node).keyed(&strain.disk))
}

/// Returns the limits that the agent finds its machine at. Disk pressure already tells of a full disk.
fn strains(inquiry: &Inquiry, node: &Node) -> Vec<Problem> {
    let is_told = |it: &Strain| !it.disk.is_empty() && node.status.conditions.if_true("DiskPressure").is_some();
    let all = inquiry.sources.nodes().of_machine(&node.name).iter();
    all.filter(|it| !is_told(it)).filter_map(|it| strain(node.to_ref(), it)).collect()
}

/// Returns the limits of a pod's machine that can be behind its problem. A running container does not need the node's disks.
pub fn behind(inquiry: &Inquiry, pod: &Pod, Problem { cause, .. }: &Problem) -> Vec<Problem> {
    let needs_disks = cause.is(Tag::FailedStart) || matches!(cause, Cause::Pod(MountFailed(_) | ImagePullFailed(..)));
    let node = (needs_disks || cause.is(Tag::Symptom)).then(|| inquiry.find("", &pod.spec.node_name)).flatten();
    let all = node.iter().flat_map(|node| strains(inquiry, node));
    all.filter(|it| needs_disks || matches!(it.cause, Cause::Node(NodeOutOfPids(..) | ConntrackFull(..)))).collect()
}

pub fn node(inquiry: &Inquiry, node: &Node) -> Finding {
    if let Some(replaced) = node.status.conditions.if_true("ProcessReplaced") {
        inquiry.note(format!("On the machine of {}, {}.", node.to_ref(), replaced.message));
    }
    let cause = match node.status.conditions.get("Ready").map(|it| (it, Age(inquiry.age(it.since)))) {
        _ if node.is_ready() && node.spec.unschedulable => return drain(inquiry, node).and(strains(inquiry, node)),
        _ if node.is_ready() => return Finding::new("is Ready", conditions(node)).and(strains(inquiry, node)),
        Some((ready, age)) if ready.status == "False" => NodeNotReady(age, ready.message.clone()),
        Some((_, age)) => AgentStopped(age),
        None => NoAgent,
    };
    Finding::new("is NotReady", [cause.of(node)]).and(conditions(node))
}

/// Returns the problem for which a node evicts pods or takes no new ones.
pub fn outage(inquiry: &Inquiry, node: &Node) -> Option<Problem> {
    let repels = |it: &Problem| {
        matches!(it.cause, Cause::Node(MemoryPressure(_) | DiskPressure(_) | PIDPressure(_) | NetworkUnavailable(_)))
    };
    if node.is_ready() { conditions(node).find(repels) } else { inquiry.follow(node).problems.into_iter().next() }
}

/// Finds what keeps a pod's node from running it.
pub fn of_pod(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    match inquiry.lookup::<Node>(NODES, "", &pod.spec.node_name) {
        Lookup::Found(node) if !node.is_ready() => Vec::from_iter(outage(inquiry, &node)),
        Lookup::Found(node) => {
            let stalled = node.status.conditions.if_true(PODS_STALLED).map_or("", |condition| &condition.message);
            let parts = recorded::stalled_parts(stalled, pod).into_iter();
            parts.map(|part| PartStalled(part.into()).of(pod).shared(&node.name)).collect()
        }
        Lookup::Missing => vec![NodeMissing(pod.to_ref()).at(pod.node())],
        // The pod's own events tell this much.
        Lookup::Hidden
            if !pod.is_ready() && inquiry.events(pod).first().is_some_and(|it| it.reason == "NodeNotReady") =>
        {
            vec![HiddenNodeNotReady.of(pod).shared(&pod.spec.node_name)]
        }
        Lookup::Hidden => Vec::new(),
    }
}

/// Finds a firewall or a sysctl that the machine's supervisor has seen in the way of a pod's traffic. The paths of the pod's node are
/// probed later, with all others.
pub fn blocked_traffic(inquiry: &Inquiry, pod: &Pod) -> Option<Problem> {
    let node: Node = inquiry.find("", &pod.spec.node_name).filter(|_| !pod.spec.host_network)?;
    inquiry.nodes.borrow_mut().insert(node.name.clone());
    conditions(&node).find(|problem| matches!(problem.cause, Cause::Node(PodTrafficBlocked(_))))
}

/// Probes the paths between nodes. The connections that get no response over a broken path become effects of its fault.
pub fn add_paths(inquiry: &Inquiry, asked: Option<&Meta>, problems: &mut Vec<Problem>) {
    let (followed, node) = (inquiry.nodes.take(), asked.filter(|it| it.group_and_kind() == ("", "Node")));
    let faults = match node {
        Some(node) => inquiry.sources.ask.paths(&[&node.name]),
        None if !inquiry.is_direct() => inquiry.sources.ask.paths(&[]),
        None if followed.is_empty() => return,
        None => inquiry.sources.ask.paths(&Vec::from_iter(followed.iter().map(String::as_str))),
    };
    let is_about_nodes = inquiry.sources.namespace.is_empty();
    for fault in faults.into_iter().filter(|fault| is_about_nodes || fault.is_pod_network()) {
        let is_effect = |it: &Problem| {
            let is_silence = matches!(
                it.cause,
                Cause::Network(NoResponse(..) | ConnectionFailed(_)) | Cause::Route(BackendSilent(_))
            );
            is_silence && fault.is_pod_network() && it.involved.iter().all(|node| fault.touches(&node.name))
        };
        let mut found = PathCause::from(fault.clone()).at(Ref::new("Node", "", &fault.node)).keyed(&fault);
        // A fault that nothing was seen to suffer from does not go before a workload's own problems.
        let index = if is_about_nodes { 0 } else { problems.iter().position(is_effect).unwrap_or(problems.len()) };
        for effect in problems.extract_if(.., |it| is_effect(it)) {
            if found.details.is_empty() {
                found.details.push(Detail::Effect(effect.message()));
                found.details.extend(effect.details);
                (found.chain, found.log_source) = (effect.chain, effect.log_source);
            }
            found.affected.extend(effect.affected);
        }
        let tried = fault.paths.iter().map(|path| format!("{} to {} at {}", path.from, path.to, path.address));
        found.details.insert(0, Detail::Tried(BTreeSet::from_iter(tried).into_iter().collect()));
        problems.insert(index, found);
    }
}

fn drain(inquiry: &Inquiry, node: &Node) -> Finding {
    let (mut left, mut bare, mut problems) = (0, Vec::new(), Vec::from_iter(conditions(node)));
    for pod in Pod::each(inquiry.pods_on(&node.name)) {
        if matches!(pod.controller_kind(), Some("DaemonSet" | "Node")) || (pod.has_ended() && !pod.is_leaving()) {
            continue;
        }
        left += 1;
        bare.extend((pod.controller().is_none() && !pod.is_leaving()).then(|| pod.to_ref()));
        if pod.is_leaving() {
            problems.extend(inquiry.follow(&pod).problems);
        } else if let Some((problem, budget)) = eviction(inquiry, &pod) {
            problems.push(problem);
            problems.extend(budget.iter().flat_map(|budget| unhealthy_pods(inquiry, budget)));
        }
    }
    problems.extend(List::if_any(bare).map(|pods| UnmanagedPods(pods).of(node)));
    problems.extend(problems.is_empty().then(|| Cordoned.of(node)));
    Finding::new(format!("is cordoned, with {} left to drain", counted(left, "pod")), problems)
}

/// Also returns the budget, if the caller may see it. The pod is tried alone: a budget that allows one at a time holds nothing up.
fn eviction(inquiry: &Inquiry, pod: &Pod) -> Option<(Problem, Option<Budget>)> {
    let Blocked { budget, message } =
        Budgets::default().evict(inquiry, &serde_json::from_slice(&pod.json).ok()?).err()?;
    let budget = budget.as_ref().map(Budget::from_value);
    Some((EvictionBlocked(pod.to_ref(), pod.node(), message).of(budget.as_deref().unwrap_or(pod)), budget))
}

/// Tells whoever asks about a pod that its budget allows no eviction although all its pods are healthy.
pub fn never_evicted(inquiry: &Inquiry, pod: &Pod) -> Option<Problem> {
    let (problem, budget) = inquiry.is_asked().then(|| eviction(inquiry, pod))??;
    budget.filter(|it| it.status.current_healthy >= it.status.expected_pods).map(|_| problem.advisory(true))
}

fn unhealthy_pods(inquiry: &Inquiry, budget: &Budget) -> Vec<Problem> {
    let selected = budget.spec.selector.as_ref().map(|it| inquiry.selected(PODS, &budget.namespace, &it.parse()));
    inquiry.follow_all(inquiry.suspects(selected.unwrap_or_default()).into_iter().filter(|pod| !pod.has_ended()))
}

pub fn budget(inquiry: &Inquiry, budget: &Budget) -> Finding {
    let cause = match (budget.status.disruptions_allowed, budget.status.expected_pods) {
        (allowed @ 1.., _) => return Finding::fine(format!("allows {}", counted(allowed as usize, "eviction"))),
        (_, 0) => BudgetWithoutPods,
        _ => BudgetSpent(budget.status.desired_healthy, budget.status.current_healthy),
    };
    Finding::new("allows no eviction", unhealthy_pods(inquiry, budget)).and([cause.of(budget)])
}

pub fn backups(inquiry: &Inquiry) -> Vec<Problem> {
    let failing = |Backups { node, kind, last_good, problem }| {
        let age = last_good.map(|time| Age(inquiry.now.duration_since(time).as_secs()));
        Some(BackupsFailing(kind.clone(), age, problem?).at(Ref::new("Node", "", &node)).keyed(kind))
    };
    let leases = inquiry.entries_if_allowed(backups::LEASES, backups::NAMESPACE);
    leases.iter().filter_map(|lease| Backups::of(lease)).filter_map(failing).collect()
}

/// While the store takes no writes, that is the cause of most other trouble.
pub fn store(inquiry: &Inquiry, with_members: bool) -> Vec<Problem> {
    let store = Ref::new("Store", "", "cluster");
    let Some(health) = inquiry.sources.ask.store(with_members) else { return vec![StoreUnreachable.at(store)] };
    let of_member = |cause: fn(String) -> NodeCause, name: String| cause(name.clone()).at(store.clone()).keyed(name);
    let alarms = health.alarms.into_iter().map(|(alarm, member)| match alarm {
        Alarm::NoSpace => of_member(StoreFull, member.unwrap_or_default()),
        Alarm::Corrupt => of_member(StoreMembersDiffer, member.unwrap_or_default()),
    });
    let absent = health.absent.into_iter().map(|(name, address)| {
        let down = of_member(StoreMemberDown, name);
        let node = inquiry.mentioning::<Node>("", &format!(r#""address":"{address}""#)).find(|node| !node.is_ready());
        node.and_then(|node| outage(inquiry, &node))
            .map(|it| it.detail(Detail::Symptom(down.message())))
            .unwrap_or(down)
    });
    let learners = health.learners.into_iter().map(|(name, _)| of_member(StoreMemberCatchingUp, name));
    alarms.chain(absent).chain(learners).collect()
}
