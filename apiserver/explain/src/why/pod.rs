//! A pod, from the scheduler to the start of its containers.

use keelson_objects::meta;
use keelson_objects::storage::damage::{PODS_STALLED, RECOVER_POD};
use serde_json::Value;

use super::finding::{Cause, Evidence, Finding};
use super::inquiry::Inquiry;
use super::{configuration, containers, observed, workloads};
use crate::fields::Fields;
use crate::objects::{
    CLAIMS, EVENTS, NODES, PODS, Ref, between, claims_of, condition, condition_if, duration, is_ready, listed, node_of,
    phase,
};
use crate::view::{Lookup, parsed};

/// Seconds after which a component that has said nothing is taken to be absent.
const SILENCE: i64 = 20;

pub fn pod(inquiry: &Inquiry, pod: &Value) -> Finding {
    let mut finding = match (phase(pod), node_of(pod)) {
        ("Succeeded", _) => Finding::fine("has completed"),
        ("Failed", _) => Finding::new("has failed", observed::of_pod(inquiry, pod, failure(inquiry, pod))),
        (_, "") => Finding::new("waits for a node", unscheduled(inquiry, pod)),
        (_, node) => {
            let mut causes = of_node(inquiry, pod, node);
            if causes.is_empty() && !is_ready(pod) {
                causes.extend(super::storage::waits_for_lost_data(inquiry, pod));
            }
            if causes.is_empty() {
                causes = containers::causes(inquiry, pod);
            }
            if causes.is_empty() && !is_ready(pod) {
                causes.extend(not_started(inquiry, pod));
            }
            causes.extend(super::node::blocked_traffic(inquiry, pod));
            causes.extend(containers::outlasting(inquiry, pod));
            let causes = observed::of_pod(inquiry, pod, causes);
            Finding::new(
                containers::state(inquiry, pod),
                causes.into_iter().chain(super::node::never_evicted(inquiry, pod)),
            )
        }
    };
    finding.causes = workloads::of_outdated_pod(inquiry, pod, finding.causes);
    finding
}

fn failure(inquiry: &Inquiry, pod: &Value) -> Vec<Cause> {
    let (this, status) = (Ref::of(pod), pod.sub("status"));
    let message = status.text("message");
    let (reason, message, next) = match status.text("reason") {
        "" => return containers::causes(inquiry, pod),
        "Evicted" => (
            "Evicted",
            format!("{this} was evicted by its node: {message}"),
            "raise its limit or its request for that resource, or use less",
        ),
        "DeadlineExceeded" => (
            "DeadlineExceeded",
            format!("{this} ran longer than its activeDeadlineSeconds"),
            "raise activeDeadlineSeconds, or make the work faster",
        ),
        reason => (
            "EndedByNode",
            format!("{this} was ended by its node ({reason}): {message}"),
            match reason {
                "SysctlForbidden" => "leave that sysctl out, or allow it with the agent's --allowed-unsafe-sysctls",
                _ => "delete the pod; a pod with nodeName set skips the scheduler, and has to fit that node",
            },
        ),
    };
    vec![Cause::new(reason, this, message, next).keyed(inquiry.workload_of(pod).to_string())]
}

/// The pod's shim and volumes that its node reports as not responding.
fn stalled(pod: &Value, node: &Value) -> Vec<Cause> {
    let reported = condition_if(node, PODS_STALLED, "True").and_then(|it| it.text("message").split_once(": "));
    let Some((_, entries)) = reported else { return Vec::new() };
    let of_pod = format!(" of pod {}/{}", meta::namespace(pod), meta::name(pod));
    let cause = |entry| Cause::new(PODS_STALLED, Ref::of(pod), format!("{entry} does not respond"), RECOVER_POD);
    entries.split(", ").filter(|entry| entry.ends_with(&of_pod)).map(cause).collect()
}

/// What keeps the pod's node from running it.
pub fn of_node(inquiry: &Inquiry, pod: &Value, name: &str) -> Vec<Cause> {
    let node = Ref::new("Node", "", name);
    match inquiry.get(NODES, "", name) {
        Lookup::Found(found) if !is_ready(&found) => inquiry.follow(&found).causes.into_iter().take(1).collect(),
        Lookup::Found(found) => stalled(pod, &found),
        Lookup::Missing => {
            let message = format!("{} is bound to {node}, which does not exist", Ref::of(pod));
            vec![Cause::new(
                "NodeMissing",
                node,
                message,
                "correct nodeName, or leave it out so that the scheduler chooses",
            )]
        }
        // The pod's own events tell this much.
        Lookup::Hidden
            if !is_ready(pod) && inquiry.events(pod).first().is_some_and(|it| it.text("reason") == "NodeNotReady") =>
        {
            let message = format!("the node of {} is not ready", Ref::of(pod));
            vec![Cause::new("NodeNotReady", Ref::of(pod), message, "tell the cluster's administrator").keyed(name)]
        }
        Lookup::Hidden => Vec::new(),
    }
}

fn unscheduled(inquiry: &Inquiry, pod: &Value) -> Vec<Cause> {
    let (this, spec) = (Ref::of(pod), pod.sub("spec"));
    if !spec.items("schedulingGates").is_empty() {
        let gates = listed(spec.items("schedulingGates").iter().map(|gate| gate.text("name")));
        let message = format!("{this} is held back by the scheduling gate {gates}");
        return vec![
            Cause::new(
                "SchedulingGated",
                this,
                message,
                "check the controller that owns the gate, or remove it from spec.schedulingGates",
            )
            .keyed(gates),
        ];
    }
    let of_claims = of_claims(inquiry, pod);
    if !of_claims.is_empty() || pod.sub("status").present("nominatedNodeName") {
        return of_claims;
    }
    let Some(scheduled) = condition_if(pod, "PodScheduled", "False") else {
        let (name, age) = (spec.text("schedulerName"), inquiry.age(meta::creation_timestamp(pod)));
        let (timeout, next) = match name {
            "default-scheduler" => (SILENCE, "see whether the scheduler runs: keelson status"),
            _ => (2, "start that scheduler, or leave schedulerName out"),
        };
        let message = format!("no scheduler named {name} has tried to schedule {this} in {}", duration(age));
        return Vec::from_iter((age >= timeout).then(|| Cause::new("NoScheduler", this, message, next).keyed(name)));
    };
    let recorded = scheduled.text("message");
    // What follows the nodes' reasons is about claims and preemption.
    let end = recorded.find(" preemption:").and_then(|at| recorded[..at].rfind('.'));
    let recorded = &recorded[..end.unwrap_or(recorded.len())];
    if recorded.contains("waiting for ephemeral volume") {
        return Vec::new();
    }
    if recorded.contains("untolerated taint") {
        let nodes = inquiry.entries_if_allowed(NODES, "");
        if parsed(&nodes).all(|node| !is_ready(&node)) && !nodes.is_empty() {
            return inquiry.causes_of(parsed(&nodes).take(1));
        }
    }
    let workload = inquiry.workload_of(pod);
    let message = format!("no node can take {this}: {recorded}");
    if let Some(preemption) = preemption(inquiry, &workload).filter(|_| recorded.contains("Insufficient")) {
        let message = format!("{preemption}, and now {message}");
        let next = "give it a higher priorityClassName, lower the requests of either, or add a node";
        return vec![Cause::new("Unschedulable", this, message, next).keyed(workload.to_string())];
    }
    vec![
        Cause::new("Unschedulable", this.clone(), message, advice(recorded))
            .keyed(workload.to_string())
            .with(Evidence::Nodes(this)),
    ]
}

/// Of an earlier pod of the workload.
fn preemption(inquiry: &Inquiry, workload: &Ref) -> Option<String> {
    let named = format!(r#""name":"{}-"#, workload.name);
    let event = parsed(&inquiry.mentioning(EVENTS, &workload.namespace, &[r#""Preempted""#, &named])).last()?;
    let uid = between(event.text("message"), "by pod ", " ").filter(|uid| !uid.is_empty() && inquiry.is_direct);
    let other = uid.and_then(|uid| parsed(&inquiry.mentioning(PODS, "", &[uid])).find(|pod| meta::uid(pod) == uid));
    let other = other.map(|pod| format!(" ({} in namespace {})", Ref::of(&pod), meta::namespace(&pod)));
    Some(format!("a pod of {workload} was preempted by one of a higher priority{}", other.unwrap_or_default()))
}

/// For who may not hear the scheduler's verdict on each node.
fn advice(recorded: &str) -> &'static str {
    let by_text = [
        ("Insufficient", "lower the pod's requests, or add a node with room"),
        (
            "PersistentVolume's node affinity",
            "the pod can only run where its volume is: bring that node back, or use a new claim",
        ),
        ("persistent volumes to bind", "create a PersistentVolume that fits the claim"),
        ("ReadWriteOncePod", "end the other pod that uses the claim"),
        ("anti-affinity", "make the anti-affinity a preferred one, or add a node"),
        ("pod affinity", "start the pods that the affinity asks for, or make it a preferred one"),
        ("topology spread", "loosen topologySpreadConstraints, or label the nodes"),
        ("free ports", "use another hostPort or a Service, or add a node"),
        ("node affinity", "correct the pod's nodeSelector or node affinity, or label a node"),
        ("taint", "give the pod a toleration, or remove the taint"),
        ("unschedulable", "uncordon a node"),
    ];
    by_text
        .iter()
        .find(|(text, _)| recorded.contains(text))
        .map_or("add a node that meets the pod's needs", |(_, advice)| advice)
}

fn of_claims(inquiry: &Inquiry, pod: &Value) -> Vec<Cause> {
    let namespace = meta::namespace(pod);
    let is_made_for_it = |name: &str| {
        name.strip_prefix(meta::name(pod))
            .is_some_and(|_| pod.sub("spec").items("volumes").iter().any(|it| it.present("ephemeral")))
    };
    let of_claim = |name: String| match inquiry.get(CLAIMS, namespace, &name) {
        Lookup::Found(claim) if phase(&claim) != "Bound" => inquiry.follow(&claim).causes,
        Lookup::Missing if !is_made_for_it(&name) => {
            vec![configuration::missing(
                inquiry,
                CLAIMS,
                Ref::new("PersistentVolumeClaim", namespace, &name),
                &Ref::of(pod).to_string(),
            )]
        }
        _ => Vec::new(),
    };
    claims_of(pod).into_iter().flat_map(of_claim).collect()
}

/// No container has failed, and the pod is not ready.
fn not_started(inquiry: &Inquiry, pod: &Value) -> Vec<Cause> {
    let this = Ref::of(pod);
    if let Some(ready) = condition(pod, "Ready").filter(|ready| ready.text("reason") == "ReadinessGatesNotReady") {
        let message = format!("{this} waits for a readiness gate: {}", ready.text("message"));
        let cause = Cause::new(
            "ReadinessGate",
            this,
            message,
            "check the controller that sets this condition, or remove spec.readinessGates",
        );
        return vec![cause.keyed(inquiry.workload_of(pod).to_string())];
    }
    // Sandbox, images and volumes are prepared side by side, and only a container that has started shows that all went well.
    let mut statuses =
        ["initContainerStatuses", "containerStatuses"].into_iter().flat_map(|list| pod.sub("status").items(list));
    if statuses.any(|status| !status.sub("state").present("waiting") || status.sub("lastState").present("terminated")) {
        return Vec::new();
    }
    let has_sandbox = condition_if(pod, "PodReadyToStartContainers", "True").is_some();
    let of_claims = of_claims(inquiry, pod);
    if !of_claims.is_empty() {
        return of_claims;
    }
    let events = inquiry.events(pod);
    let is_setup = |event: &&Value| match event.text("reason") {
        "FailedMount" | "FailedAttachVolume" => true,
        "FailedCreatePodSandBox" | "NetworkNotReady" => !has_sandbox,
        _ => false,
    };
    let mut causes = Vec::new();
    for event in events.iter().filter(is_setup) {
        let recorded = event.text("message");
        if let Some(of_configuration) = configuration::from_message(inquiry, pod, recorded, &this.to_string()) {
            causes.extend(of_configuration);
            continue;
        }
        let (reason, what, next) = match event.text("reason") {
            "FailedMount" => (
                "MountFailed",
                "a volume cannot be mounted for",
                "correct the volume, or provide what it names on the node",
            ),
            "FailedAttachVolume" => (
                "AttachFailed",
                "a volume cannot be attached for",
                "end the pod that holds the volume on another node, or check its CSI driver",
            ),
            _ => (
                "SandboxFailed",
                "the node cannot create the sandbox of",
                "check the pod's runtimeClassName and sysctls, and on the node: keelson logs nodeagent",
            ),
        };
        let key = format!("{} {}", inquiry.workload_of(pod), between(recorded, "volume \"", "\"").unwrap_or_default());
        causes.push(Cause::new(reason, this.clone(), format!("{what} {this}: {recorded}"), next).keyed(key));
    }
    let age = inquiry
        .age(condition(pod, "PodScheduled").map_or(meta::creation_timestamp(pod), |it| it.text("lastTransitionTime")));
    if causes.is_empty() && !pod.sub("status").present("startTime") && age >= SILENCE {
        let message = format!("the agent of its node has not taken up {this} in {}", duration(age));
        causes.push(Cause::new("NodeSilent", this, message, "on that node: keelson status").keyed(node_of(pod)));
    }
    causes
}
