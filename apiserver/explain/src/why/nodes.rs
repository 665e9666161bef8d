//! Nodes, their drains, and the store and backups of the servers.

use apiserver_cluster::backups;
use apiserver_cluster::backups::Backups;
use apiserver_storage::health::Alarm;
use keelson_grpc::observation::Strain;
use keelson_grpc::observation::strain::Kind;
use keelson_questions::findings::Finding as Found;
use keelson_volumes::storage::damage::{IMAGES_DAMAGED, PODS_STALLED, VOLUMES_LOST};

use super::prelude::*;
use super::pressure;
use crate::budgets::{Blocked, Budgets};

/// Nodes that fall silent within so many seconds of each other have probably lost the same link or
/// power.
const TOGETHER: i64 = 60;

/// Returns the problems in a node's status other than its condition `Ready`.
fn conditions(inquiry: &Inquiry, node: &Node) -> Vec<Problem> {
    let holding = node
        .status
        .conditions
        .0
        .iter()
        .filter(|condition| condition.status == "True");
    let problems = holding.filter_map(|condition| {
        let cause = match &*condition.r#type {
            "ProcessHung" => ProcessHung,
            // The others are as old as the agent's last report.
            _ if !node.is_ready() => return None,
            // A machine may have several nodes, and each has this condition.
            "ProcessRestarting" => {
                let cause = ProcessRestarting(condition.message.clone());
                return Some(cause.of(node).shared(&condition.message));
            }
            "PodTrafficBlocked" => PodTrafficBlocked,
            "MemoryPressure" | "DiskPressure" | "PIDPressure" => {
                return Some(pressure::condition(inquiry, node, condition).since(condition.since));
            }
            "NetworkUnavailable" => NetworkUnavailable,
            IMAGES_DAMAGED => ImagesDamaged,
            VOLUMES_LOST => VolumesLost,
            PODS_STALLED => PodsStalled,
            _ => return None,
        };
        Some(
            cause(condition.message.clone())
                .of(node)
                .shared(&node.name)
                .since(condition.since),
        )
    });
    let is_told = node.status.conditions.if_true("MemoryPressure").is_some() || !node.is_ready();
    problems
        .chain(pressure::nothing_allocatable(node).filter(|_| !is_told))
        .collect()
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

/// Returns the limits that the agent finds its machine at. Disk pressure already tells of a full
/// disk.
fn strains(inquiry: &Inquiry, node: &Node) -> Vec<Problem> {
    let is_told = |it: &Strain| {
        !it.disk.is_empty() && node.status.conditions.if_true("DiskPressure").is_some()
    };
    let all = inquiry.sources.nodes().of_machine(&node.name).iter();
    all.filter(|it| !is_told(it))
        .filter_map(|it| strain(node.to_ref(), it))
        .collect()
}

/// Returns the limits of a pod's machine that can be behind its problem. A running container does
/// not need the node's disks.
pub fn behind(inquiry: &Inquiry, pod: &Pod, Problem { cause, .. }: &Problem) -> Vec<Problem> {
    let needs_disks = cause.is(Tag::FailedStart)
        || matches!(cause, Cause::Pod(MountFailed(_) | ImagePullFailed(..)));
    let node = (needs_disks || cause.is(Tag::Failing))
        .then(|| inquiry.find("", &pod.spec.node_name))
        .flatten();
    let all = node.iter().flat_map(|node| strains(inquiry, node));
    all.filter(|it| {
        needs_disks || matches!(it.cause, Cause::Node(NodeOutOfPids(..) | ConntrackFull(..)))
    })
    .collect()
}

pub fn node(inquiry: &Inquiry, node: &Node) -> Finding {
    if let Some(replaced) = node.status.conditions.if_true("ProcessReplaced") {
        inquiry.note(format!(
            "On the machine of {}, {}.",
            node.to_ref(),
            replaced.message
        ));
    }
    let cause = match node
        .status
        .conditions
        .get("Ready")
        .map(|it| (it, Age(inquiry.age(it.since))))
    {
        _ if node.is_ready() && node.spec.unschedulable => {
            return drain(inquiry, node).and(strains(inquiry, node));
        }
        _ if node.is_ready() => {
            return Finding::new("is Ready", conditions(inquiry, node)).and(strains(inquiry, node));
        }
        Some((ready, age)) if ready.status == "False" => NodeNotReady(age, ready.message.clone()),
        Some((_, age)) => AgentStopped(age),
        None => NoAgent,
    };
    let since = node
        .status
        .conditions
        .get("Ready")
        .map(|ready| ready.since)
        .unwrap_or_default();
    let together = matches!(cause, AgentStopped(_))
        .then(|| silent_together(inquiry, node, since))
        .flatten();
    let may_be_disk = matches!(cause, NodeNotReady(..));
    let symptom = cause.of(node).since(since).detail(together);
    let mut limits = may_be_disk
        .then(|| strains(inquiry, node))
        .into_iter()
        .flatten();
    let problem = match limits.find(|limit| matches!(limit.cause, Cause::Node(DiskFailed(_)))) {
        Some(disk) => disk.since(since).detail(Detail::Symptom(symptom.message())),
        None => symptom,
    };
    Finding::new("is NotReady", [problem]).and(conditions(inquiry, node))
}

fn silent_together(inquiry: &Inquiry, node: &Node, since: Time) -> Option<Detail> {
    let is_silent =
        |other: &Entry| other.name() != node.name && mentions(other, r#""status":"Unknown""#);
    let others = Node::each(
        inquiry
            .is_direct()
            .then(|| inquiry.search(NODES, "", is_silent))
            .into_iter()
            .flatten(),
    );
    let is_together = |it: &Condition| {
        it.status == "Unknown" && (inquiry.age(it.since) - inquiry.age(since)).abs() <= TOGETHER
    };
    let together = others.filter(|other| {
        other
            .status
            .conditions
            .get("Ready")
            .is_some_and(is_together)
    });
    List::if_any(together.map(|other| other.to_ref())).map(Detail::SilentTogether)
}

/// Returns the problem for which a node evicts pods or takes no new ones.
pub fn outage(inquiry: &Inquiry, node: &Node) -> Option<Problem> {
    match node.is_ready() {
        true => conditions(inquiry, node)
            .into_iter()
            .find(|problem| problem.cause.is(Tag::Repels)),
        false => inquiry.follow(node).problems.into_iter().next(),
    }
}

/// Finds what keeps a pod's node from running it.
pub fn of_pod(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    match inquiry.lookup::<Node>(NODES, "", &pod.spec.node_name) {
        Lookup::Found(node) if !node.is_ready() => Vec::from_iter(outage(inquiry, &node)),
        Lookup::Found(node) => stalled(inquiry, pod, &node),
        Lookup::Missing => vec![NodeMissing(pod.to_ref()).at(pod.node())],
        // The pod's own events tell this much.
        Lookup::Hidden
            if !pod.is_ready()
                && inquiry
                    .events(pod)
                    .first()
                    .is_some_and(|it| it.reason == "NodeNotReady") =>
        {
            vec![HiddenNodeNotReady.of(pod).shared(&pod.spec.node_name)]
        }
        Lookup::Hidden => Vec::new(),
    }
}

fn stalled(inquiry: &Inquiry, pod: &Pod, node: &Node) -> Vec<Problem> {
    let Some(condition) = node.status.conditions.if_true(PODS_STALLED) else {
        return Vec::new();
    };
    let Some(findings) = inquiry.sources.findings(&node.name) else {
        inquiry.note(format!(
            "{} has {PODS_STALLED}: {}.",
            node.to_ref(),
            condition.message
        ));
        return Vec::new();
    };
    let parts = findings.iter().filter_map(|finding| match finding {
        Found::Stalled {
            namespace,
            pod: name,
            part,
        } if (namespace, name) == (&pod.namespace, &pod.name) => Some(part),
        _ => None,
    });
    parts
        .map(|part| {
            PartStalled(part.clone())
                .of(pod)
                .shared(&node.name)
                .since(condition.since)
        })
        .collect()
}

/// Finds a firewall or a sysctl that the machine's supervisor has seen in the way of a pod's
/// traffic. The paths of the pod's node are probed later, with all others.
pub fn blocked_traffic(inquiry: &Inquiry, pod: &Pod) -> Option<Problem> {
    let node: Node = inquiry
        .find("", &pod.spec.node_name)
        .filter(|_| !pod.spec.host_network)?;
    inquiry.nodes.borrow_mut().insert(node.name.clone());
    let blocked = node
        .status
        .conditions
        .if_true("PodTrafficBlocked")
        .filter(|_| node.is_ready())?;
    Some(
        PodTrafficBlocked(blocked.message.clone())
            .of(&node)
            .shared(&node.name)
            .since(blocked.since),
    )
}

fn drain(inquiry: &Inquiry, node: &Node) -> Finding {
    let (mut left, mut bare, mut problems) = (0, Vec::new(), conditions(inquiry, node));
    for pod in Pod::each(inquiry.pods_on(&node.name)) {
        if matches!(pod.controller_kind(), Some("DaemonSet" | "Node"))
            || (pod.has_ended() && !pod.is_leaving())
        {
            continue;
        }
        left += 1;
        bare.extend((pod.controller().is_none() && !pod.is_leaving()).then(|| pod.to_ref()));
        if pod.is_leaving() {
            problems.extend(inquiry.follow(&pod).problems);
        } else if let Some((problem, budget)) = eviction(inquiry, &pod) {
            problems.push(problem);
            problems.extend(
                budget
                    .iter()
                    .flat_map(|budget| unhealthy_pods(inquiry, budget)),
            );
        }
    }
    problems.extend(List::if_any(bare).map(|pods| UnmanagedPods(pods).of(node)));
    problems.extend(problems.is_empty().then(|| Cordoned.of(node)));
    Finding::new(
        format!("is cordoned, with {} left to drain", counted(left, "pod")),
        problems,
    )
}

/// Also returns the budget, if the caller may see it. The pod is tried alone: a budget that allows
/// one at a time holds nothing up.
fn eviction(inquiry: &Inquiry, pod: &Pod) -> Option<(Problem, Option<Budget>)> {
    let Blocked { budget, message } = Budgets::default()
        .evict(inquiry, &serde_json::from_slice(&pod.json).ok()?)
        .err()?;
    let budget = budget.as_ref().map(Budget::from_value);
    Some((
        EvictionBlocked(pod.to_ref(), pod.node(), message).of(budget.as_deref().unwrap_or(pod)),
        budget,
    ))
}

/// Tells whoever asks about a pod that its budget allows no eviction although all its pods are
/// healthy.
pub fn never_evicted(inquiry: &Inquiry, pod: &Pod) -> Option<Problem> {
    let (problem, budget) = inquiry.is_asked().then(|| eviction(inquiry, pod))??;
    budget
        .filter(|it| it.status.current_healthy >= it.status.expected_pods)
        .map(|_| problem.advisory(true))
}

fn unhealthy_pods(inquiry: &Inquiry, budget: &Budget) -> Vec<Problem> {
    let selected = budget
        .spec
        .selector
        .as_ref()
        .map(|it| inquiry.selected(PODS, &budget.namespace, &it.parse()));
    inquiry.follow_all(
        inquiry
            .suspects(selected.unwrap_or_default())
            .into_iter()
            .filter(|pod| !pod.has_ended()),
    )
}

pub fn budget(inquiry: &Inquiry, budget: &Budget) -> Finding {
    let cause = match (
        budget.status.disruptions_allowed,
        budget.status.expected_pods,
    ) {
        (allowed @ 1.., _) => {
            return Finding::fine(format!("allows {}", counted(allowed as usize, "eviction")));
        }
        (_, 0) => BudgetWithoutPods,
        _ => BudgetSpent(budget.status.desired_healthy, budget.status.current_healthy),
    };
    Finding::new("allows no eviction", unhealthy_pods(inquiry, budget)).and([cause.of(budget)])
}

pub fn backups(inquiry: &Inquiry) -> Vec<Problem> {
    let failing = |lease: &Entry| {
        let Backups {
            node,
            kind,
            last_good,
            problem,
        } = Backups::of(lease)?;
        let age = last_good.map(|time| Age(inquiry.now.duration_since(time).as_secs()));
        // One server may take the backups of several schedules.
        Some(
            BackupsFailing(kind, age, problem?)
                .at(Ref::new("Node", "", &node))
                .keyed(lease.name()),
        )
    };
    let leases = inquiry.entries_if_allowed(backups::LEASES, backups::NAMESPACE);
    leases.iter().filter_map(|lease| failing(lease)).collect()
}

/// While the store takes no writes, that is the cause of most other trouble.
pub fn store(inquiry: &Inquiry, with_members: bool) -> Vec<Problem> {
    let store = Ref::new("Store", "", "cluster");
    let Some(health) = inquiry.sources.ask.store(with_members) else {
        return vec![StoreUnreachable.at(store)];
    };
    let of_member = |cause: fn(String) -> NodeCause, name: String| {
        cause(name.clone()).at(store.clone()).keyed(name)
    };
    let alarms = health
        .alarms
        .into_iter()
        .map(|(alarm, member)| match alarm {
            Alarm::NoSpace => of_member(StoreFull, member.unwrap_or_default()),
            Alarm::Corrupt => of_member(StoreMembersDiffer, member.unwrap_or_default()),
        });
    let absent = health.absent.into_iter().map(|(name, address)| {
        let down = of_member(StoreMemberDown, name);
        let node = inquiry
            .mentioning::<Node>("", &format!(r#""address":"{address}""#))
            .find(|node| !node.is_ready());
        node.and_then(|node| outage(inquiry, &node))
            .map(|it| it.detail(Detail::Symptom(down.message())))
            .unwrap_or(down)
    });
    let learners = health
        .learners
        .into_iter()
        .map(|(name, _)| of_member(StoreMemberCatchingUp, name));
    let memory = inquiry.sources.ask.memory();
    let full = memory
        .is_full()
        .then(|| ObjectsFillMemory(memory.limit >> 20, memory.machine >> 20).at(store.clone()));
    alarms.chain(full).chain(absent).chain(learners).collect()
}
