//! A pod's status as the API shows it: a pure function of the same three inputs that the planner
//! has.

mod conditions;
mod containers;
mod phase;
mod resources;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use conditions::RESIZE;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateTerminated, ContainerStatus, HostIP, Pod, PodIP, PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec;
use nodeagent_resources::spec::Role;

use super::memory::{Memory, PodVerdict};
use super::observation::Observation;
use super::{plan, qos};

/// What the status is computed from.
#[derive(Clone, Copy, Debug)]
pub struct Inputs<'a> {
    pub pod: &'a Pod,
    pub seen: &'a Observation,
    pub memory: &'a Memory,
    /// See [`plan::Plan::held_back`].
    pub held_back: &'a BTreeMap<String, Reason>,
    /// The reason why the pod's resize is pending, if it is.
    pub pending: Option<&'a Reason>,
    /// The last status that was computed, or the API's: conditions keep their transition times from
    /// here.
    pub previous: &'a PodStatus,
    pub host_ips: &'a [IpAddr],
    pub now: Timestamp,
}

/// Computes the whole status.
pub fn compute(inputs: Inputs<'_>) -> PodStatus {
    if let Some(verdict) = inputs
        .memory
        .durable
        .verdict
        .as_ref()
        .filter(|verdict| verdict.refused)
    {
        return rejected_status(&inputs, verdict);
    }
    let mut init = containers::init_statuses(&inputs);
    let mut app = containers::app_statuses(&inputs);
    let ended = is_over(&inputs);
    if ended {
        mark_all_terminated(inputs.pod, &mut init, &mut app);
    }
    let mut phase = phase::phase(inputs.pod, &init, &app, ended);
    let mut reason = None;
    let mut message = None;
    if let Some(verdict) = &inputs.memory.durable.verdict
        && inputs.seen.is_quiet()
    {
        phase = phase::FAILED;
        reason = Some(verdict.reason.clone());
        message = Some(verdict.message.clone());
    }
    // What has ended stays ended, whatever is found out later.
    if let Some(settled) = phase::settled(inputs.previous) {
        phase = settled;
        reason = reason.or_else(|| inputs.previous.reason.clone());
        message = message.or_else(|| inputs.previous.message.clone());
    }
    let ephemeral = containers::ephemeral_statuses(&inputs);
    let conditions = conditions::conditions(&inputs, phase, &init, &app);
    let (pod_ip, pod_ips) = pod_ips(&inputs);
    let allocated_resources = resources::allocated(&inputs);
    PodStatus {
        phase: Some(phase.to_owned()),
        conditions: Some(conditions),
        message,
        reason,
        host_ip: inputs.host_ips.first().map(IpAddr::to_string),
        host_ips: (!inputs.host_ips.is_empty()).then(|| {
            inputs
                .host_ips
                .iter()
                .map(|ip| HostIP { ip: ip.to_string() })
                .collect()
        }),
        pod_ip,
        pod_ips,
        start_time: inputs.memory.durable.start_time.map(Time),
        init_container_statuses: (!init.is_empty()).then_some(init),
        container_statuses: Some(app),
        ephemeral_container_statuses: (!ephemeral.is_empty()).then_some(ephemeral),
        resources: Some(resources::given(&inputs, allocated_resources.as_ref())),
        allocated_resources,
        qos_class: Some(qos::class(inputs.pod).as_str().to_owned()),
        observed_generation: inputs.pod.metadata.generation,
        ..PodStatus::default()
    }
}

/// Returns the Failed status of a pod that admission rejected, without container statuses and with
/// its conditions unchanged. If the API already shows the pod as ended, returns that status.
fn rejected_status(inputs: &Inputs<'_>, verdict: &PodVerdict) -> PodStatus {
    let known = inputs.pod.status.clone().unwrap_or_default();
    if spec::has_ended(inputs.pod) {
        return known;
    }
    PodStatus {
        phase: Some(phase::FAILED.to_owned()),
        reason: Some(verdict.reason.clone()),
        message: Some(verdict.message.clone()),
        conditions: known.conditions,
        start_time: inputs.memory.durable.start_time.map(Time),
        qos_class: Some(qos::class(inputs.pod).as_str().to_owned()),
        observed_generation: inputs.pod.metadata.generation,
        ..PodStatus::default()
    }
}

/// Returns true if the pod's termination is finished: nothing of it runs, and nothing will.
fn is_over(inputs: &Inputs<'_>) -> bool {
    inputs.memory.cleaned
        || (plan::is_ending(inputs.pod, inputs.memory)
            && inputs.memory.durable.sandbox_released
            && inputs.seen.is_quiet())
}

/// Marks the containers of a terminated pod as terminated. As upstream, containers that were still
/// waiting for an earlier init container stay as they are.
fn mark_all_terminated(pod: &Pod, init: &mut [ContainerStatus], app: &mut [ContainerStatus]) {
    if is_initialized(pod, init, app) {
        app.iter_mut().for_each(mark_terminated);
    }
    let last = init.iter().rposition(has_begun).unwrap_or(0);
    init.iter_mut().take(last + 1).for_each(mark_terminated);
}

/// Returns true if the container was started at least once.
fn has_begun(status: &ContainerStatus) -> bool {
    let is_waiting = status
        .state
        .as_ref()
        .is_some_and(|state| state.waiting.is_some());
    !is_waiting
        || status
            .last_state
            .as_ref()
            .is_some_and(|state| state.terminated.is_some())
}

/// Returns true if the pod is past its init containers: it has none, the last has succeeded (a
/// sidecar: started), or an app container has started.
fn is_initialized(pod: &Pod, init: &[ContainerStatus], app: &[ContainerStatus]) -> bool {
    let Some((container, status)) = spec::init_containers(pod).last().zip(init.last()) else {
        return true;
    };
    let is_done = match spec::role_of_init(container) {
        Role::Sidecar => status.started == Some(true),
        _ => {
            let ended = status
                .state
                .as_ref()
                .and_then(|state| state.terminated.as_ref());
            ended.is_some_and(|ended| ended.exit_code == 0)
        }
    };
    is_done || app.iter().any(has_begun)
}

/// Sets a container that was never seen to exit to terminated, with exit code 137 and reason
/// `ContainerStatusUnknown`.
fn mark_terminated(status: &mut ContainerStatus) {
    let terminated = status
        .state
        .as_ref()
        .is_some_and(|state| state.terminated.is_some());
    if terminated {
        return;
    }
    status.ready = false;
    status.started = Some(false);
    status.state = Some(ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code: 137,
            reason: Some("ContainerStatusUnknown".to_owned()),
            message: Some(
                "The container could not be located when the pod was terminated".to_owned(),
            ),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    });
}

/// Returns `podIP` and `podIPs`: the sandbox's addresses, or the node's for hostNetwork. Without a
/// running sandbox, the previous ones are kept.
fn pod_ips(inputs: &Inputs<'_>) -> (Option<String>, Option<Vec<PodIP>>) {
    let sandbox = inputs.seen.running_sandbox();
    let ips: Vec<IpAddr> = match sandbox {
        Some(_) if spec::is_host_network(inputs.pod) => inputs.host_ips.to_vec(),
        Some(sandbox) => sandbox.ips.clone(),
        None => {
            return (
                inputs.previous.pod_ip.clone(),
                inputs.previous.pod_ips.clone(),
            );
        }
    };
    let listed: Vec<PodIP> = ips.iter().map(|ip| PodIP { ip: ip.to_string() }).collect();
    (
        ips.first().map(IpAddr::to_string),
        (!listed.is_empty()).then_some(listed),
    )
}
