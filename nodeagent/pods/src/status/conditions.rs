//! `status.conditions`: the kubelet's five, beside those that others keep.

use k8s_openapi::api::core::v1::{ContainerStatus, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec::{self, Role};

use super::{Inputs, phase};
use crate::memory::{EVICTED, Operation, PREEMPTING, TERMINATED};
use crate::{resizing, restart_all};

const OWNED: [&str; 4] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
];

/// Only of pods that have a rule for it.
const RESTARTING: &str = "AllContainersRestarting";
const SCHEDULED: &str = "PodScheduled";
const DISRUPTION: &str = "DisruptionTarget";
/// The pod conditions of a resize, which are present only while it lasts.
pub const RESIZE: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

/// A condition before its times are filled in.
struct Verdict {
    status: &'static str,
    reason: Option<&'static str>,
    message: Option<String>,
}

impl Verdict {
    fn yes() -> Self {
        Verdict {
            status: "True",
            reason: None,
            message: None,
        }
    }

    fn no(reason: &'static str, message: Option<String>) -> Self {
        Verdict {
            status: "False",
            reason: Some(reason),
            message,
        }
    }
}

pub fn conditions(
    inputs: &Inputs<'_>,
    phase: &str,
    init: &[ContainerStatus],
    app: &[ContainerStatus],
) -> Vec<PodCondition> {
    let containers_ready = containers_ready(inputs, phase, init, app);
    let ready = ready(inputs, &containers_ready);
    let verdicts = [
        ready_to_start(inputs),
        initialized(inputs, phase, init, app),
        ready,
        containers_ready,
    ];
    let previous = inputs.previous.conditions.as_deref().unwrap_or_default();
    let theirs = inputs
        .pod
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();

    let mut conditions: Vec<PodCondition> = OWNED
        .into_iter()
        .zip(verdicts)
        .chain(
            restart_all::is_possible(inputs.pod).then(|| (RESTARTING, restarting(inputs, phase))),
        )
        .map(|(kind, verdict)| {
            let known = previous.iter().find(|condition| condition.type_ == kind);
            let since = known
                .filter(|known| known.status == verdict.status)
                .and_then(|k| k.last_transition_time.clone());
            PodCondition {
                type_: kind.to_owned(),
                status: verdict.status.to_owned(),
                reason: verdict.reason.map(str::to_owned),
                message: verdict.message,
                last_transition_time: Some(since.unwrap_or(Time(inputs.now))),
                observed_generation: inputs.pod.metadata.generation,
                ..PodCondition::default()
            }
        })
        .collect();
    conditions.extend(disruption(inputs, previous));
    conditions.extend(resize(inputs, previous));
    conditions.push(scheduled(inputs, previous, theirs));
    // Readiness gates and the like: each belongs to whoever wrote it.
    let is_ours = |kind: &str| {
        RESIZE.contains(&kind) || conditions.iter().any(|condition| condition.type_ == kind)
    };
    let theirs: Vec<PodCondition> = theirs
        .iter()
        .filter(|condition| !is_ours(&condition.type_))
        .cloned()
        .collect();
    conditions.extend(theirs);
    conditions
}

/// A pod that named its node never met a scheduler, which says this of all others. It holds for
/// each later generation too.
fn scheduled(
    inputs: &Inputs<'_>,
    previous: &[PodCondition],
    theirs: &[PodCondition],
) -> PodCondition {
    let known = theirs
        .iter()
        .chain(previous)
        .find(|condition| condition.type_ == SCHEDULED)
        .cloned();
    let condition = known.unwrap_or_else(|| PodCondition {
        type_: SCHEDULED.to_owned(),
        status: "True".to_owned(),
        last_transition_time: Some(Time(inputs.now)),
        ..PodCondition::default()
    });
    PodCondition {
        observed_generation: inputs.pod.metadata.generation,
        ..condition
    }
}

/// That an eviction was no fault of the pod's own (KEP-3329): Jobs may count it apart.
fn disruption(inputs: &Inputs<'_>, previous: &[PodCondition]) -> Option<PodCondition> {
    let verdict =
        inputs.memory.durable.verdict.as_ref().filter(|verdict| {
            matches!(verdict.reason.as_str(), EVICTED | PREEMPTING | TERMINATED)
        })?;
    let known = previous
        .iter()
        .find(|condition| condition.type_ == DISRUPTION && condition.status == "True");
    Some(PodCondition {
        type_: DISRUPTION.to_owned(),
        status: "True".to_owned(),
        reason: Some("TerminationByKubelet".to_owned()),
        message: Some(match verdict.reason.as_str() {
            PREEMPTING => "Pod was preempted by Kubelet to accommodate a critical pod.".to_owned(),
            _ => verdict.message.clone(),
        }),
        last_transition_time: known.map_or(Some(Time(inputs.now)), |known| {
            known.last_transition_time.clone()
        }),
        observed_generation: inputs.pod.metadata.generation,
        ..PodCondition::default()
    })
}

/// Where a resize stands, as long as it is not done (KEP-1287).
fn resize(inputs: &Inputs<'_>, previous: &[PodCondition]) -> Vec<PodCondition> {
    if phase::settled(inputs.previous).is_some() {
        return Vec::new();
    }
    let Inputs {
        pod, seen, memory, ..
    } = *inputs;
    let failure = memory.resize_failure.as_ref();
    let under_way = memory.is_running(&Operation::Resize)
        || seen
            .containers
            .iter()
            .any(|instance| resizing::has_to_end(memory, instance))
        || resizing::is_pod_behind(pod, seen, memory)
        || !resizing::containers(pod, seen, memory).is_empty();
    let in_progress =
        under_way.then(|| failure.map(|message| Reason::new("Error", message.clone())));
    let [pending, progress] = RESIZE;
    let mut found: Vec<(&str, Option<Reason>)> = Vec::new();
    found.extend(inputs.pending.map(|reason| (pending, Some(reason.clone()))));
    found.extend(in_progress.map(|failure| (progress, failure)));
    let condition = |(kind, reason): (&str, Option<Reason>)| {
        let known = previous.iter().find(|condition| condition.type_ == kind);
        PodCondition {
            type_: kind.to_owned(),
            status: "True".to_owned(),
            reason: reason.as_ref().map(|reason| reason.reason.clone()),
            message: reason.map(|reason| reason.message),
            last_transition_time: known.map_or(Some(Time(inputs.now)), |known| {
                known.last_transition_time.clone()
            }),
            observed_generation: inputs.pod.metadata.generation,
            ..PodCondition::default()
        }
    };
    found.into_iter().map(condition).collect()
}

fn restarting(inputs: &Inputs<'_>, phase: &str) -> Verdict {
    match phase {
        phase::SUCCEEDED => Verdict::no("PodCompleted", None),
        phase::FAILED => Verdict::no("PodFailed", None),
        _ if inputs.memory.durable.restarts_all.is_none() => Verdict {
            status: "False",
            reason: None,
            message: None,
        },
        _ => Verdict {
            status: "True",
            reason: Some("RestartAllContainersStarted"),
            message: Some("container exited with restart policy rule".to_owned()),
        },
    }
}

/// The sandbox runs and has its network (KEP-3085).
fn ready_to_start(inputs: &Inputs<'_>) -> Verdict {
    let networked = |ips: &[std::net::IpAddr]| spec::is_host_network(inputs.pod) || !ips.is_empty();
    match inputs.seen.running_sandbox() {
        Some(sandbox) if networked(&sandbox.ips) => Verdict::yes(),
        _ => Verdict {
            status: "False",
            reason: None,
            message: None,
        },
    }
}

fn initialized(
    inputs: &Inputs<'_>,
    phase: &str,
    init: &[ContainerStatus],
    app: &[ContainerStatus],
) -> Verdict {
    if phase == phase::SUCCEEDED && !init.is_empty() {
        return Verdict {
            status: "True",
            reason: Some("PodCompleted"),
            message: None,
        };
    }
    let begun = app.iter().any(|status| {
        status.started.unwrap_or(false)
            || status
                .state
                .as_ref()
                .is_some_and(|state| state.running.is_some() || state.terminated.is_some())
    });
    let before = inputs
        .previous
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == "Initialized");
    if begun
        || (restart_all::is_possible(inputs.pod)
            && before.is_some_and(|before| before.status == "True"))
    {
        return Verdict::yes();
    }
    let incomplete: Vec<&str> = init
        .iter()
        .filter(
            |status| match spec::find_container(inputs.pod, &status.name) {
                Some((_, Role::Sidecar)) => !status.started.unwrap_or(false),
                _ => !status.ready,
            },
        )
        .map(|status| status.name.as_str())
        .collect();
    if incomplete.is_empty() {
        return Verdict::yes();
    }
    let message = format!(
        "containers with incomplete status: [{}]",
        incomplete.join(" ")
    );
    Verdict::no("ContainersNotInitialized", Some(message))
}

fn containers_ready(
    inputs: &Inputs<'_>,
    phase: &str,
    init: &[ContainerStatus],
    app: &[ContainerStatus],
) -> Verdict {
    match phase {
        phase::SUCCEEDED => return Verdict::no("PodCompleted", None),
        phase::FAILED => return Verdict::no("PodFailed", None),
        _ => {}
    }
    let sidecars = init.iter().filter(|status| {
        spec::find_container(inputs.pod, &status.name)
            .is_some_and(|(_, role)| role == Role::Sidecar)
    });
    let unready: Vec<&str> = sidecars
        .chain(app)
        .filter(|status| !status.ready)
        .map(|status| status.name.as_str())
        .collect();
    if unready.is_empty() {
        return Verdict::yes();
    }
    let message = format!("containers with unready status: [{}]", unready.join(" "));
    Verdict::no("ContainersNotReady", Some(message))
}

/// Containers ready, and every readiness gate open.
fn ready(inputs: &Inputs<'_>, containers: &Verdict) -> Verdict {
    if containers.status != "True" {
        return Verdict {
            status: containers.status,
            reason: containers.reason,
            message: containers.message.clone(),
        };
    }
    let theirs = inputs
        .pod
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();
    let mut shut = Vec::new();
    for gate in spec::spec(inputs.pod).readiness_gates.iter().flatten() {
        let kind = &gate.condition_type;
        match theirs.iter().find(|condition| condition.type_ == *kind) {
            None => shut.push(format!(
                "corresponding condition of pod readiness gate \"{kind}\" does not exist."
            )),
            Some(condition) if condition.status != "True" => shut.push(format!(
                "the status of pod readiness gate \"{kind}\" is not \"True\", but {}",
                condition.status
            )),
            Some(_) => {}
        }
    }
    if shut.is_empty() {
        return Verdict::yes();
    }
    Verdict::no("ReadinessGatesNotReady", Some(shut.join(", ")))
}
