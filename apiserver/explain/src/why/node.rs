//! Nodes, their drains, and the PodDisruptionBudgets that hold a drain up.

use keelson_objects::meta;
use keelson_objects::storage::damage;
use keelson_process::terminal::quoted;
use serde_json::Value;

use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use crate::budgets::{self, Blocked, Budgets};
use crate::fields::Fields;
use crate::objects::{
    NODES, PODS, Ref, condition, condition_if, count, counted, duration, has_ended, is_leaving, is_ready, listed,
    node_of,
};
use crate::view::selector_of;

/// The condition by which a machine's supervisor says that a firewall or a sysctl is in the way of its pods.
const TRAFFIC_BLOCKED: (&str, &str) = ("PodTrafficBlocked", "type that as root on the node's machine");
/// The same for a process that hangs.
const PROCESS_HUNG: (&str, &str) =
    ("ProcessHung", "wait a minute for the supervisor to replace it; if it stays, check that machine's disks and load");
const PRESSURES: [(&str, &str); 6] = [
    PROCESS_HUNG,
    TRAFFIC_BLOCKED,
    ("MemoryPressure", "give its pods memory limits, or add memory"),
    ("DiskPressure", "free or enlarge the disk of its pods and images"),
    ("PIDPressure", "find the pod that leaks processes"),
    ("NetworkUnavailable", "check its network plugin"),
];

pub fn node(inquiry: &Inquiry, node: &Value) -> Finding {
    let this = Ref::of(node);
    if let Some(replaced) = condition_if(node, "ProcessReplaced", "True") {
        inquiry.note(format!("On the machine of {this}, {}.", replaced.text("message")));
    }
    if !is_ready(node) {
        let ready = condition(node, "Ready").unwrap_or(&Value::Null);
        let (since, recorded) = (duration(inquiry.age(ready.text("lastTransitionTime"))), ready.text("message"));
        let message = match ready.text("status") {
            "False" => format!("{this} has been NotReady for {since}: {recorded}"),
            "Unknown" => format!("{this} is NotReady: its agent has stopped reporting (noticed {since} ago)"),
            _ => format!("{this} is NotReady: no agent has reported for it"),
        };
        let next = format!(
            "on that machine: keelson status; if it is gone for good: keelson node remove {}",
            quoted(&this.name)
        );
        let not_ready = Cause::new("NodeNotReady", this, message, next);
        return Finding::new("is NotReady", [not_ready].into_iter().chain(cause_of(node, PROCESS_HUNG)));
    }
    let pressed = |condition| cause_of(node, condition);
    let mut causes: Vec<Cause> = PRESSURES.into_iter().chain(damage::CONDITIONS).filter_map(pressed).collect();
    if node.sub("spec").flag("unschedulable") != Some(true) {
        return Finding::new("is Ready", causes);
    }
    let (left, of_drain) = drain(inquiry, &this);
    causes.extend(of_drain);
    let uncordon = format!("when the work on it is done: kubectl uncordon {}", quoted(&this.name));
    if causes.is_empty() {
        causes.push(
            Cause::new("Cordoned", this.clone(), format!("{this} is cordoned, so it gets no new pods"), uncordon)
                .advisory(true),
        );
    }
    Finding::new(format!("is cordoned, with {} left to drain", counted(left, "pod")), causes)
}

fn cause_of(node: &Value, (kind, next): (&'static str, &str)) -> Option<Cause> {
    let message = format!("{} has {kind}: {}", Ref::of(node), condition_if(node, kind, "True")?.text("message"));
    Some(Cause::new(kind, Ref::of(node), message, next))
}

/// What the machine of a pod's node does to the pod's traffic.
pub fn blocked_traffic(inquiry: &Inquiry, pod: &Value) -> Option<Cause> {
    let has_own_network = pod.sub("spec").flag("hostNetwork") != Some(true);
    cause_of(&inquiry.get(NODES, "", node_of(pod)).found().filter(|_| has_own_network)?, TRAFFIC_BLOCKED)
}

/// How many pods a drain has yet to move, and what keeps them.
fn drain(inquiry: &Inquiry, node: &Ref) -> (usize, Vec<Cause>) {
    let mut pods = inquiry.pods_on(&node.name);
    let belongs_to_node =
        |pod: &Value| meta::controller(pod).is_some_and(|owner| matches!(owner.text("kind"), "DaemonSet" | "Node"));
    pods.retain(|pod| !belongs_to_node(pod) && (is_leaving(pod) || !has_ended(pod)));
    let mut causes = Vec::new();
    for pod in &pods {
        if is_leaving(pod) {
            causes.extend(inquiry.follow(pod).causes);
        } else if let Some((cause, budget)) = eviction(inquiry, pod) {
            causes.push(cause);
            causes.extend(budget.iter().flat_map(|budget| unhealthy_pods(inquiry, budget)));
        }
    }
    let bare: Vec<Ref> =
        pods.iter().filter(|pod| meta::controller(pod).is_none() && !is_leaving(pod)).map(Ref::of).collect();
    if !bare.is_empty() {
        let message = format!("a drain of {node} stops at {}, which no controller would create again", listed(&bare));
        causes.push(
            Cause::new("UnmanagedPods", node.clone(), message, "move them yourself, or give them up with --force")
                .advisory(true),
        );
    }
    (pods.len(), causes)
}

/// With the budget, if the caller may see it. The pod is tried alone: a budget that allows one at a time holds nothing up.
fn eviction(inquiry: &Inquiry, pod: &Value) -> Option<(Cause, Option<Value>)> {
    let Blocked { budget, message } = Budgets::default().evict(inquiry, pod).err()?;
    let message = format!("{} cannot leave {}: {message}", Ref::of(pod), Ref::new("Node", "", node_of(pod)));
    let object = Ref::of(budget.as_ref().unwrap_or(pod));
    Some((Cause::new("EvictionBlocked", object, message, "raise the replicas or loosen the budget"), budget))
}

/// For who asks about a pod whose budget allows no eviction although all its pods are healthy.
pub fn never_evicted(inquiry: &Inquiry, pod: &Value) -> Option<Cause> {
    let (cause, budget) = (inquiry.is_direct && inquiry.is_first()).then(|| eviction(inquiry, pod))??;
    budget.filter(|it| count(it, "currentHealthy") >= count(it, "expectedPods")).map(|_| cause.advisory(true))
}

fn unhealthy_pods(inquiry: &Inquiry, budget: &Value) -> Vec<Cause> {
    let mut pods = inquiry.suspects(inquiry.selected(PODS, meta::namespace(budget), &selector_of(budget)));
    pods.retain(|pod| !has_ended(pod));
    inquiry.causes_of(pods)
}

pub fn budget(inquiry: &Inquiry, budget: &Value) -> Finding {
    let (this, allowed) = (Ref::of(budget), count(budget, "disruptionsAllowed"));
    if allowed > 0 {
        return Finding::fine(format!("allows {}", counted(usize::try_from(allowed).unwrap_or(0), "eviction")));
    }
    let mut causes = if budget.sub("spec").present("selector") { unhealthy_pods(inquiry, budget) } else { Vec::new() };
    let (message, next) = match count(budget, "expectedPods") {
        0 => (format!("{this} selects no pod that it can count"), "correct its selector"),
        _ => (
            format!("{this} allows no eviction: {}", budgets::state(budget)),
            "raise the replicas or loosen the budget",
        ),
    };
    causes.push(Cause::new("EvictionBlocked", this, message, next).advisory(true));
    Finding::new("allows no eviction", causes)
}
