//! What holds a pod up before its first container starts: the scheduler, its volumes and its
//! sandbox.

use keelson_objects::selector::label::Selector;

use crate::why::prelude::*;
use crate::why::{nodes, storage};

/// Seconds after which a component that has said nothing is taken to be absent.
const SILENCE: i64 = 20;
const MAX_SIBLINGS: usize = 50;

pub fn unscheduled(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    if let Some(gates) = List::if_any(pod.spec.scheduling_gates.iter().map(|gate| &gate.name)) {
        let key = gates.to_string();
        return vec![SchedulingGated(gates).of(pod).shared(key)];
    }
    let of_claims = of_claims(inquiry, pod);
    if !of_claims.is_empty() || !pod.status.nominated_node_name.is_empty() {
        return of_claims;
    }
    let (name, age) = (&*pod.spec.scheduler_name, inquiry.age(pod.created));
    Vec::from_iter(match pod.status.conditions.if_false("PodScheduled") {
        Some(scheduled) => unschedulable(inquiry, pod, &scheduled.message),
        None if name == "default-scheduler" => {
            (age >= SILENCE).then(|| SchedulerSilent(Age(age)).of(pod).shared(name))
        }
        None => (age >= 2).then(|| NoScheduler(name.into(), Age(age)).of(pod).shared(name)),
    })
}

fn unschedulable(inquiry: &Inquiry, pod: &Pod, message: &str) -> Option<Problem> {
    let (of_nodes, obstacles) = recorded::obstacles(message)?;
    let mut problem = Unschedulable(of_nodes.into(), obstacles.clone(), None).of(pod);
    let may_be_outage = obstacles
        .iter()
        .any(|it| matches!(it, Obstacle::Taint | Obstacle::Resources));
    if let Some(outage) = may_be_outage.then(|| lost_nodes(inquiry, pod)).flatten() {
        return Some(outage.detail(Detail::Effect(problem.message())));
    }
    if let Some(outage) = may_be_outage.then(|| displacing(inquiry, pod)).flatten() {
        return Some(outage.detail(Detail::Symptom(problem.message())));
    }
    let workload = inquiry.workload_of(pod);
    if obstacles.contains(&Obstacle::Resources)
        && let Some(event) = inquiry.event_of_sibling(&workload, "Preempted")
    {
        let uid = recorded::preemptor(&event.message).filter(|_| inquiry.is_direct());
        let other = uid.and_then(|uid| {
            inquiry
                .mentioning::<Pod>("", uid)
                .find(|pod| pod.uid == uid)
        });
        let other = other.map(|pod| format!("{} in namespace {}", pod.to_ref(), pod.namespace));
        problem.deepen(Preempted(workload, other.unwrap_or_default()));
    }
    Some(problem)
}

/// Returns a node's problem if all nodes that the pod's volumes and selector leave it have one.
fn lost_nodes(inquiry: &Inquiry, pod: &Pod) -> Option<Problem> {
    if let Some(node) =
        claims(inquiry, pod).find_map(|claim| storage::node_of(inquiry, &claim.spec.volume_name))
    {
        return nodes::outage(inquiry, &node);
    }
    let selector = Selector::from_labels(&pod.spec.node_selector);
    let mut outages = Node::each(inquiry.search(NODES, "", |it| selector.matches(it)))
        .map(|it| nodes::outage(inquiry, &it));
    outages
        .next()?
        .filter(|_| outages.all(|outage| outage.is_some()))
}

/// Returns the problem of a node that still has a pod of the same controller. The other nodes may
/// have no room for its replacement.
fn displacing(inquiry: &Inquiry, pod: &Pod) -> Option<Problem> {
    let owner = pod.controller()?;
    let siblings = inquiry
        .mentioning::<Pod>(&pod.namespace, &owner.uid)
        .take(MAX_SIBLINGS);
    let mut displaced = siblings.filter(|sibling| sibling.is_leaving() || sibling.has_failed());
    displaced
        .find_map(|sibling| nodes::outage(inquiry, &inquiry.find("", &sibling.spec.node_name)?))
}

pub fn claims(inquiry: &Inquiry, pod: &Pod) -> impl Iterator<Item = Claim> {
    pod.claims()
        .into_iter()
        .filter_map(|name| inquiry.find(&pod.namespace, &name))
}

/// The claim of an ephemeral volume is made for the pod, and is not missed.
fn of_claims(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let named = pod.spec.volumes.iter().filter_map(Volume::claim);
    let missing = named.filter_map(|name| inquiry.if_missing(CLAIMS, &pod.namespace, name, pod));
    let failovers = claims(inquiry, pod).filter_map(|claim| storage::other_copy(inquiry, &claim));
    missing
        .chain(failovers)
        .chain(
            inquiry.follow_all(claims(inquiry, pod).filter(|claim| claim.status.phase != "Bound")),
        )
        .collect()
}

/// Returns the outage of each other node that serves a shared volume to the pod, which then hangs
/// or does not start.
pub fn lost_server(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let problem = |claim: Claim| {
        let server = storage::server_of(inquiry, &claim).filter(|node| !node.is_ready())?;
        let outage = nodes::outage(inquiry, &server)?;
        let effect = format!(
            "{} waits for {}, which {} serves",
            pod.to_ref(),
            claim.to_ref(),
            server.to_ref()
        );
        Some(
            storage::other_copy(inquiry, &claim)
                .unwrap_or(outage)
                .detail(Detail::Effect(effect)),
        )
    };
    let problems = Vec::from_iter(claims(inquiry, pod).filter_map(problem));
    // The outage of the pod's own node matters more.
    let is_own_node_up = || {
        inquiry
            .find::<Node>("", &pod.spec.node_name)
            .is_some_and(|node| node.is_ready())
    };
    if problems.is_empty() || is_own_node_up() {
        problems
    } else {
        Vec::new()
    }
}

pub fn lost_data(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let problem = |claim| {
        storage::other_copy(inquiry, &claim)
            .or_else(|| storage::lost_data(inquiry, &claim, &claim.spec.volume_name))
    };
    claims(inquiry, pod).filter_map(problem).collect()
}

/// Checks a pod in which no container has failed.
pub fn not_started(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let conditions = &pod.status.conditions;
    if let Some(ready) = conditions
        .if_false("Ready")
        .filter(|ready| ready.reason == "ReadinessGatesNotReady")
    {
        return vec![ReadinessGate(ready.message.clone()).of(pod)];
    }
    // Sandbox, images and volumes are prepared side by side, and only a container that has started
    // shows that all went well.
    if pod.is_ready()
        || pod
            .statuses()
            .any(|it| it.state.waiting.is_none() || it.last_state.terminated.is_some())
    {
        return Vec::new();
    }
    let mut problems = of_claims(inquiry, pod);
    if problems.is_empty() {
        problems.extend(
            inquiry
                .events(pod)
                .into_iter()
                .filter_map(|event| of_event(inquiry, pod, event)),
        );
    }
    let age = inquiry.age(
        conditions
            .get("PodScheduled")
            .map_or(pod.created, |scheduled| scheduled.since),
    );
    if problems.is_empty() && pod.status.start_time.0.is_none() && age >= SILENCE {
        problems.push(
            NodeSilent(Age(age))
                .of(pod)
                .shared(&pod.spec.node_name)
                .involving(pod.node()),
        );
    }
    problems
}

fn of_event(
    inquiry: &Inquiry,
    pod: &Pod,
    Event {
        reason, message, ..
    }: Event,
) -> Option<Problem> {
    let volume = recorded::volume_name(&message).unwrap_or_default();
    let problem = match (&*reason, recorded::lacking(&message, pod)) {
        ("FailedMount", Some(lacking)) => return lack(inquiry, pod, lacking),
        ("FailedMount", None) => MountFailed(message.clone()).of(pod).keyed(volume),
        ("Evicted", _) => {
            let pressure = inquiry
                .find("", &pod.spec.node_name)
                .and_then(|node| nodes::outage(inquiry, &node));
            return pressure.or(Some(
                RejectedByNode(pod.node(), message)
                    .of(pod)
                    .involving(pod.node()),
            ));
        }
        ("FailedAttachVolume", _) => AttachFailed(message.clone()).of(pod).keyed(volume),
        _ if pod
            .status
            .conditions
            .if_true("PodReadyToStartContainers")
            .is_some() =>
        {
            return None;
        }
        ("FailedCreatePodSandBox" | "NetworkNotReady", _) => {
            return Some(
                SandboxFailed(pod.node(), message)
                    .of(pod)
                    .involving(pod.node()),
            );
        }
        _ => return None,
    };
    // Other volumes than claims mostly fail for a mistake in the pod.
    Some(
        match claims(inquiry, pod).find(|claim| claim.spec.volume_name == volume) {
            Some(claim) => problem.involving(claim.to_ref()).involving(pod.node()),
            None => problem,
        },
    )
}

/// Returns `None` if what was missing is there by now. The agent then tries again.
pub fn lack(
    inquiry: &Inquiry,
    pod: &Pod,
    (resource, name, key): (Resource, &str, Option<&str>),
) -> Option<Problem> {
    let Some(key) = key else {
        return inquiry.unless_found(resource, &pod.namespace, name, pod.to_ref());
    };
    let config: Config = inquiry
        .lookup(resource, &pod.namespace, name)
        .found()
        .unwrap_or_default();
    let object = Ref::new(&inquiry.kind(resource).ok()?.kind, &pod.namespace, name);
    let problem = KeyNotFound(key.into(), pod.to_ref()).at(object).keyed(key);
    config
        .keys()
        .all(|own| own != key)
        .then(|| problem.detail(List::if_any(config.keys()).map(Detail::Keys)))
}
