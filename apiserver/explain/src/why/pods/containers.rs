//! The statuses of a pod's containers: failed starts, crashes and probes.

use super::{pulls, start};
use crate::why::network::ports;
use crate::why::prelude::*;

/// For so many seconds an init container may run, and a server may fail its readiness probe, as a
/// part of a normal start.
const START: i64 = 60;
/// A container that has run again for twice its last life and this many seconds has recovered;
/// after ten minutes, any has.
const RECOVERY: i64 = 60;

struct Instance<'a> {
    inquiry: &'a Inquiry<'a>,
    pod: &'a Pod,
    spec: &'a Container,
    status: &'a ContainerStatus,
}

fn name_of(pod: &Pod, name: &str) -> ContainerName {
    ContainerName {
        name: name.to_owned(),
        is_init: pod.container(name).is_some_and(|spec| pod.is_init(spec)),
    }
}

pub fn problems(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let problem = |status: &ContainerStatus| {
        Instance {
            inquiry,
            pod,
            spec: pod.container(&status.name)?,
            status,
        }
        .problem()
    };
    pod.statuses().filter_map(problem).collect()
}

/// Finds a container that keeps a Job from completing after another has done the work.
pub fn outlasting(inquiry: &Inquiry, pod: &Pod) -> Option<Problem> {
    let mut statuses = pod
        .status
        .container_statuses
        .iter()
        .filter(|_| pod.controller_kind() == Some("Job"));
    let running = statuses
        .clone()
        .find(|status| status.state.running.is_some())?;
    let (done, end) = statuses.find_map(|it| {
        Some((
            it,
            it.state
                .terminated
                .as_ref()
                .filter(|end| end.exit_code == 0)?,
        ))
    })?;
    let since = inquiry.age(end.finished_at);
    (since >= 10).then(|| SidecarRuns(running.name.clone(), done.name.clone(), Age(since)).of(pod))
}

pub fn state(pod: &Pod) -> String {
    let Some(first) = pod
        .statuses()
        .find(|status| !status.ready && !pod.is_ready())
    else {
        return if pod.is_ready() {
            "is running and ready"
        } else {
            "is not ready"
        }
        .to_owned();
    };
    let name = name_of(pod, &first.name);
    match (
        first.state.waiting.as_ref().map(|waiting| &*waiting.reason),
        &first.state.running,
    ) {
        (_, Some(_)) if name.is_init => format!("waits for its {name} to finish"),
        (_, Some(_)) => "is running, and not ready".to_owned(),
        (None, _) => format!("is not ready: {name} has ended"),
        (Some("ContainerCreating" | "PodInitializing"), _) => "is starting".to_owned(),
        (Some(reason), _) => format!("is not ready: {reason}"),
    }
}

impl Instance<'_> {
    fn name(&self) -> ContainerName {
        name_of(self.pod, &self.spec.name)
    }

    fn own(&self, cause: PodCause) -> Problem {
        cause.of(self.pod).keyed(&self.spec.name)
    }

    fn with_log(&self, mut problem: Problem, previous: bool) -> Option<Problem> {
        problem.log_source = Some(LogSource {
            pod: self.pod.to_ref(),
            container: self.spec.name.clone(),
            previous,
        });
        Some(problem)
    }

    /// Returns the container's events with this reason, the newest first.
    fn events(&self, reason: &str, since: Time) -> Vec<Event> {
        let (mut events, path) = (
            self.inquiry.events(self.pod),
            format!("{{{}}}", self.spec.name),
        );
        events.retain(|it| {
            it.reason == reason
                && it.last >= since
                && it.involved_object.field_path.ends_with(&path)
        });
        events
    }

    fn life(&self, end: &State) -> i64 {
        self.inquiry.age(end.started_at) - self.inquiry.age(end.finished_at)
    }

    fn problem(&self) -> Option<Problem> {
        let waiting = match &self.status.state {
            States {
                terminated: Some(end),
                ..
            } => return self.ended(end, false),
            States {
                running: Some(running),
                ..
            } => return self.running(running.started_at),
            States { waiting, .. } => waiting.as_ref()?,
        };
        match (
            &*waiting.reason,
            recorded::lacking(&waiting.message, self.pod),
        ) {
            ("ErrImageNeverPull", _) => Some(
                ImageNotLoaded(self.spec.image.clone())
                    .of(self.pod)
                    .shared(&self.spec.image),
            ),
            ("ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ImageInspectError", _) => {
                Some(pulls::failed(
                    self.inquiry,
                    self.pod,
                    &self.spec.image,
                    &waiting.message,
                ))
            }
            ("CreateContainerConfigError", Some(lacking)) => {
                start::lack(self.inquiry, self.pod, lacking)
            }
            ("CreateContainerConfigError" | "CreateContainerError" | "RunContainerError", _) => {
                self.cannot_start(waiting)
            }
            ("PostStartHookError", _) => Some(self.own(StartFailed(
                self.name(),
                waiting.message.clone(),
                StartError::Hook,
            ))),
            _ => self.ended(self.status.last_state.terminated.as_ref()?, true),
        }
    }

    fn cannot_start(&self, State { message, .. }: &State) -> Option<Problem> {
        if recorded::is_of_runtime(message) {
            return Some(RuntimeFails(message.clone()).at(self.pod.node()));
        }
        Some(self.own(StartFailed(
            self.name(),
            message.clone(),
            recorded::start_error(message, self.spec),
        )))
    }

    fn running(&self, started: Time) -> Option<Problem> {
        let uptime = self.inquiry.age(started);
        // A power cut ends containers for an unknown reason. After a shutdown they have an exit
        // code, and the pod has a new sandbox.
        let sandbox = self
            .pod
            .status
            .conditions
            .if_true("PodReadyToStartContainers")
            .map(|it| it.since);
        let is_own =
            |end: &&State| !end.reason.ends_with("Unknown") && sandbox <= Some(end.finished_at);
        let crash = self.status.last_state.terminated.as_ref().filter(is_own);
        let recent_crash = crash.filter(|end| uptime < (2 * self.life(end) + RECOVERY).min(600));
        recent_crash
            .and_then(|end| self.ended(end, true))
            .or_else(|| {
                let problem =
                    self.killed_by_probe(started)
                        .or_else(|| match self.pod.is_init(self.spec) {
                            true => (uptime >= START)
                                .then(|| self.own(InitRunning(self.name(), Age(uptime)))),
                            false => self.unready(started),
                        });
                self.with_log(problem?, false)
            })
    }

    fn unready(&self, started: Time) -> Option<Problem> {
        let kind = if self.status.started == Some(false) {
            "startup"
        } else {
            "readiness"
        };
        let (probe, failed, listening) =
            (!self.status.ready).then(|| self.failed_probe(kind))??;
        // More time cures none of these. The pod's condition has changed after the start only if it
        // had been ready.
        let is_mistake = failed.is_mistake;
        let was_ready = self.inquiry.age(started) - self.inquiry.age(self.pod.ready_since()) > 1;
        let allowed = if is_mistake || was_ready {
            probe.allowance()
        } else {
            probe.allowance().max(START)
        };
        let has_failed = !failed.recorded.is_empty();
        let problem = self.own(NotReady(self.name(), failed)).detail(listening);
        let is_starting = self.inquiry.age(started) <= allowed;
        if is_starting && has_failed && self.inquiry.is_direct() {
            self.inquiry.note(format!(
                "A pod may still be starting: {}.",
                problem.message()
            ));
        }
        (!is_starting).then_some(problem)
    }

    fn killed_by_probe(&self, since: Time) -> Option<Problem> {
        let kind = self
            .events("Killing", since)
            .iter()
            .find_map(|event| recorded::killing_probe(&event.message))?;
        let (probe, failed, listening) = self.failed_probe(kind)?;
        let is_declared = self.spec.ports.is_empty() || self.declares_port_of(probe);
        let cause = match failed.error == ProbeError::Refused && listening.is_none() && is_declared
        {
            true => KilledAtStart(self.name(), failed, Age(probe.allowance())),
            false => KilledByProbe(self.name(), failed),
        };
        Some(self.own(cause).detail(listening))
    }

    fn port_of(&self, probe: &Probe) -> Option<i64> {
        self.pod.port_number("TCP", &probe.target()?.1.port)
    }

    fn declares_port_of(&self, probe: &Probe) -> bool {
        self.spec
            .ports
            .iter()
            .any(|port| Some(port.container_port) == self.port_of(probe))
    }

    /// Also returns the ports on which the pod listens, if these show that the probe has the wrong
    /// one.
    fn failed_probe(&self, kind: &'static str) -> Option<(&Probe, FailedProbe, Option<Detail>)> {
        let probe = match kind {
            "startup" => self.spec.startup_probe.as_deref()?,
            "liveness" => self.spec.liveness_probe.as_deref()?,
            _ => self.spec.readiness_probe.as_deref()?,
        };
        let action = match probe.target() {
            Some((handler, target)) => format!(
                "{handler} on port {}{}",
                target.port,
                after(" ", &target.path)
            ),
            None => probe.exec.command.join(" "),
        };
        let events = self.events("Unhealthy", Time::default());
        let last = events
            .iter()
            .find_map(|event| recorded::probe_error(&event.message, kind));
        let (recorded, error) = last.unwrap_or(("", ProbeError::Other));
        let listening = self
            .port_of(probe)
            .filter(|_| error == ProbeError::Refused)
            .and_then(|port| {
                let listeners = self
                    .inquiry
                    .sources
                    .listeners(self.pod)
                    .filter(|all| !ports::is_open(all, "TCP", port))?;
                // Beside a declared port that is still closed, an open one may be a sidecar's or
                // that of the metrics.
                let is_telling = listeners
                    .iter()
                    .any(|it| i64::from(it.port) == port || !self.declares_port_of(probe));
                is_telling.then(|| ports::listening(self.pod, &listeners))
            });
        let is_mistake =
            matches!(error, ProbeError::NoProgram | ProbeError::NoPath) || listening.is_some();
        let failed = FailedProbe {
            kind,
            action,
            timeout: probe.timeout_seconds,
            recorded: recorded.into(),
            error,
            is_mistake,
        };
        Some((probe, failed, listening))
    }

    fn ended(&self, end: &State, is_previous: bool) -> Option<Problem> {
        let policy = non_empty(&self.spec.restart_policy).unwrap_or(&self.pod.spec.restart_policy);
        if end.exit_code == 0 && (self.pod.is_init(self.spec) || policy != "Always") {
            return None;
        }
        // Repeated events are thinned out, so the one for this instance may be missing if it has
        // ended by a signal.
        let since = if matches!(end.exit_code, 137 | 143) {
            Time::default()
        } else {
            end.started_at
        };
        let problem = match (
            &*end.reason,
            self.events("FailedPostStartHook", since).pop(),
        ) {
            ("StartError", _) => return self.cannot_start(end),
            (_, Some(hook)) => {
                return Some(self.own(StartFailed(self.name(), hook.message, StartError::Hook)));
            }
            ("OOMKilled", _) => self.out_of_memory(),
            _ => self
                .killed_by_probe(since)
                .unwrap_or_else(|| match end.exit_code {
                    0 if self.life(end) <= 2 && self.spec.words().next().is_none() => {
                        self.own(NoCommand(self.name()))
                    }
                    0 => self.own(Exited(self.name())),
                    code => self.own(Crashed(self.name(), code, String::new(), is_previous)),
                }),
        };
        let said = end
            .message
            .lines()
            .next_back()
            .map(|line| Detail::TerminationMessage(line.into()));
        let restarts = Some(self.status.restart_count)
            .filter(|count| *count > 0)
            .map(Detail::Restarts);
        self.with_log(problem.detail(said).detail(restarts), is_previous)
    }

    fn out_of_memory(&self) -> Problem {
        let problem = match non_empty(&self.spec.resources.limits.memory) {
            Some(limit) => self.own(LimitExceeded(self.name(), limit.into())),
            None => self
                .own(NodeOutOfMemory(self.name()))
                .involving(self.pod.node()),
        };
        let has_files = self
            .pod
            .spec
            .volumes
            .iter()
            .flat_map(|it| &it.empty_dir)
            .any(|it| it.medium == "Memory");
        let problem = problem
            .detail(recorded::has_default_memory_limit(self.pod).then_some(Detail::DefaultLimit));
        problem.detail(has_files.then_some(Detail::FilesInMemory))
    }
}
