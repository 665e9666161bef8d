//! `status.phase`.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use nodeagent_resources::spec::{self, Role};

use crate::restart_all;

pub const PENDING: &str = "Pending";
pub const RUNNING: &str = "Running";
pub const SUCCEEDED: &str = "Succeeded";
pub const FAILED: &str = "Failed";

/// The phase that a pod has ended in, if it has ended.
pub fn settled(status: &PodStatus) -> Option<&'static str> {
    match status.phase.as_deref() {
        Some(SUCCEEDED) => Some(SUCCEEDED),
        Some(FAILED) => Some(FAILED),
        _ => None,
    }
}

/// The phase of a pod with these container statuses. `ended`: nothing of it will be started again.
pub fn phase(
    pod: &Pod,
    init: &[ContainerStatus],
    app: &[ContainerStatus],
    ended: bool,
) -> &'static str {
    let init = summarize_init(pod, init);
    if init.failed_for_good || (init.failed && ended) {
        return FAILED;
    }
    let mut waiting = 0;
    let mut running = 0;
    let mut stopped = 0;
    let mut succeeded = 0;
    let mut will_restart = false;
    for status in app {
        let state = status.state.clone().unwrap_or_default();
        let ended_before = status
            .last_state
            .as_ref()
            .is_some_and(|last| last.terminated.is_some());
        if state.running.is_some() {
            running += 1;
        } else if let Some(terminated) = &state.terminated {
            stopped += 1;
            succeeded += usize::from(terminated.exit_code == 0);
            will_restart |= restarts(pod, status, terminated.exit_code);
        } else if ended_before {
            // Waits to be started again.
            stopped += 1;
            will_restart = true;
        } else {
            waiting += 1;
        }
    }
    if ended {
        return if stopped > 0 && stopped == succeeded && waiting == 0 {
            SUCCEEDED
        } else {
            FAILED
        };
    }
    // Sidecars are waited for by way of the containers: one that begins anew later leaves the pod
    // Running.
    if init.pending || waiting > 0 {
        return PENDING;
    }
    if running > 0 || will_restart {
        return RUNNING;
    }
    if stopped == 0 {
        return PENDING;
    }
    // All have ended for good; sidecars have yet to be stopped before the pod counts as ended.
    if init.sidecar_running {
        return RUNNING;
    }
    if stopped == succeeded {
        SUCCEEDED
    } else {
        FAILED
    }
}

fn restarts(pod: &Pod, status: &ContainerStatus, exit_code: i32) -> bool {
    let Some((container, role)) = spec::find_container(pod, &status.name) else {
        return false;
    };
    spec::should_restart(pod, container, role, exit_code)
}

#[derive(Default)]
struct InitSummary {
    pending: bool,
    failed: bool,
    failed_for_good: bool,
    sidecar_running: bool,
}

fn summarize_init(pod: &Pod, statuses: &[ContainerStatus]) -> InitSummary {
    let mut summary = InitSummary::default();
    for container in spec::init_containers(pod) {
        let Some(status) = statuses.iter().find(|status| status.name == container.name) else {
            summary.pending = true;
            continue;
        };
        let state = status.state.clone().unwrap_or_default();
        if spec::role_of_init(container) == Role::Sidecar {
            summary.sidecar_running |= state.running.is_some();
            continue;
        }
        let before = status
            .last_state
            .as_ref()
            .and_then(|last| last.terminated.as_ref());
        match state
            .terminated
            .as_ref()
            .or(before.filter(|_| state.waiting.is_some()))
        {
            Some(end) if end.reason.as_deref() == Some(restart_all::REASON) => {}
            Some(end) if end.exit_code != 0 => {
                summary.failed = true;
                summary.failed_for_good |=
                    !spec::should_restart(pod, container, Role::Init, end.exit_code);
                summary.pending = true;
            }
            _ => summary.pending |= state.terminated.is_none(),
        }
    }
    summary
}
