//! A container's exit that lets the whole pod begin anew, with its sandbox and volumes (KEP-5532).
//!
//! The exit is [`notice`]d, the planner kills what runs, and [`sweep`] then hides all instances
//! from the planner, which starts the pod as a new one. Both steps are in the state file, so an
//! agent that dies between them goes on from there.

use k8s_openapi::api::core::v1::{ContainerRestartRule, Pod};
use nodeagent_resources::spec;

use super::memory::Memory;
use super::observation::{Exit, Observation};
use crate::retry::backoff::Backoff;

/// The reason reported for a container that waits for the restart of all containers, and for its
/// last termination.
pub(super) const REASON: &str = "RestartingAllContainers";
pub(super) const MESSAGE: &str = "The container is removed because RestartAllContainers in place";

fn is_for_all(rule: &ContainerRestartRule) -> bool {
    rule.action == "RestartAllContainers"
}

pub(super) fn is_possible(pod: &Pod) -> bool {
    spec::all_containers(pod).any(|(container, _)| {
        container
            .restart_policy_rules
            .iter()
            .flatten()
            .any(is_for_all)
    })
}

/// Only for a pod that goes on: the sidecars of one that is complete are stopped, and their exits
/// ask for nothing.
pub(super) fn notice(pod: &Pod, seen: &Observation, memory: &mut Memory) {
    if memory.durable.restarts_all.is_some() {
        return;
    }
    let cause = spec::all_containers(pod)
        .map(|(container, _)| container)
        .find(|container| {
            let instance = seen
                .current(&container.name)
                .filter(|instance| !memory.is_swept(&instance.id));
            let exit = instance.and_then(|instance| instance.exit());
            exit.and_then(|exit| spec::restart_rule(container, exit.code))
                .is_some_and(is_for_all)
        });
    memory.durable.restarts_all = cause.map(|container| container.name.clone());
}

/// `crash` holds for the next exit of the container that was the cause.
pub(super) fn sweep(pod: &Pod, seen: &Observation, memory: &mut Memory, crash: Option<Backoff>) {
    let Some(cause) = memory.durable.restarts_all.take() else {
        return;
    };
    memory.container_mut(&cause).crash = crash;
    let instances =
        spec::all_containers(pod).filter_map(|(container, _)| seen.latest(&container.name));
    memory.durable.swept = instances.map(|instance| instance.id.clone()).collect();
}

/// As upstream tells of it, which has removed the container by then.
pub(super) fn told(exit: &Exit) -> Exit {
    Exit {
        code: 137,
        signal: 0,
        reason: REASON.to_owned(),
        message: MESSAGE.to_owned(),
        ..exit.clone()
    }
}
