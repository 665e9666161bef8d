//! What is to be done for a pod: a pure function of what is wanted, what the runtime shows and what
//! the agent remembers.
//!
//! The planner never waits and never fails. It is asked again after everything that happens to the
//! pod, and names every operation that can begin now; what is under way (`Memory::running`) it does
//! not name twice. Operations that do not need one another run side by side: volumes, images and
//! the sandbox of a new pod, for instance.
//!
//! The life of a pod is `prepare → volumes, sandbox, images → init containers in order →
//! containers`, and its end `containers → sidecars in reverse → sandbox → clean-up → deletion from
//! the API`.

mod ending;
mod restarting;
mod running;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};
use nodeagent_resources::events::Reason;
use nodeagent_resources::spec::{self, Role};
use nodeagent_resources::time::later;
pub(super) use restarting::advance_restart_of_all;

use super::memory::{Memory, Operation};
use super::observation::{self, Observation};
pub use super::resizing::Resized;
use crate::retry::backoff::{Backoff, CRASH_LOOP, go_duration};

/// One operation that can begin now, with what it needs to know.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Make the pod's directories and write its state file.
    Prepare,
    MountVolumes,
    CreateSandbox {
        attempt: u32,
    },
    /// Tear down the network and release the namespaces.
    StopSandbox {
        id: Option<String>,
    },
    /// Remove a sandbox that was replaced.
    RemoveSandbox {
        id: String,
    },
    /// Have the container's image on the node, as its pull policy says.
    EnsureImage {
        container: String,
    },
    StartContainer {
        container: String,
        /// restartCount of the new instance.
        attempt: u32,
        /// The back-off that counts from the exit which this start follows.
        crash: Option<Backoff>,
    },
    /// Run the postStart hook of an instance that has just started.
    PostStart {
        container: String,
        id: String,
    },
    StopContainer {
        container: String,
        id: String,
        /// When its processes are killed at the latest.
        deadline: Timestamp,
        /// The Killing event's text.
        message: String,
    },
    /// Apply new CPU and memory resources to running containers.
    Resize {
        containers: Vec<Resized>,
    },
    /// Remove an instance that ended and is neither the last nor the one before.
    RemoveContainer {
        id: String,
    },
    /// Remove all that is left of the pod on this node.
    CleanUp,
    /// Confirm the pod's end to the API server.
    Delete,
}

/// The planner's decision for one pod: the actions to start now, and when to plan again.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// Ask again at this instant even if nothing happens.
    pub wake_at: Option<Timestamp>,
    /// Containers that are to be started again and have to wait, with their `waiting` state.
    pub held_back: BTreeMap<String, Reason>,
}

/// Decides what to do for `pod` at `now`.
pub fn plan(pod: &Pod, seen: &Observation, memory: &Memory, now: Timestamp) -> Plan {
    let mut planner = Planner {
        pod,
        seen,
        memory,
        now,
        plan: Plan::default(),
    };
    if let Some(copy) = seen
        .containers
        .iter()
        .find(|instance| seen.is_second_copy(instance))
    {
        planner.kill_second_copy(copy);
    } else if planner.is_ending() {
        planner.plan_end();
    } else if planner.is_complete() {
        planner.plan_completion();
    } else if memory.durable.restarts_all.is_some() {
        planner.plan_restart_of_all();
    } else {
        planner.plan_running();
    }
    planner.plan
}

/// True when every container has ended for good and the pod runs nothing any more: `Succeeded` or
/// `Failed`.
pub fn is_complete(pod: &Pod, seen: &Observation, memory: &Memory) -> bool {
    Planner {
        pod,
        seen,
        memory,
        now: Timestamp::UNIX_EPOCH,
        plan: Plan::default(),
    }
    .is_complete()
}

/// Returns true if the pod is terminating: it is being deleted, is gone from the API, or the agent
/// has failed it, as by an eviction.
pub fn is_ending(pod: &Pod, memory: &Memory) -> bool {
    spec::is_deleted(pod) || memory.gone_from_api || memory.durable.verdict.is_some()
}

/// The inputs of one planning pass, and the plan that is being built.
struct Planner<'a> {
    pod: &'a Pod,
    seen: &'a Observation,
    memory: &'a Memory,
    now: Timestamp,
    plan: Plan,
}

impl<'a> Planner<'a> {
    fn is_ending(&self) -> bool {
        is_ending(self.pod, self.memory)
    }

    /// Returns the exit of the container's newest instance, or the remembered exit if the runtime
    /// has no instance. Returns `None` if the newest instance has not exited, or if none ever ran.
    fn latest_exit(&self, name: &str) -> Option<&'a observation::Exit> {
        match self.seen.latest(name) {
            Some(instance) => instance.exit(),
            None => self
                .memory
                .container(name)
                .and_then(|memory| memory.last.as_ref())
                .map(|last| &last.exit),
        }
    }

    /// Returns true if the container has exited and will be neither restarted nor replaced.
    fn has_ended_for_good(&self, container: &Container, role: Role) -> bool {
        let name = &container.name;
        let replaced = self
            .seen
            .latest(name)
            .is_some_and(|instance| self.memory.is_replaced(name, &instance.id));
        !replaced
            && self
                .latest_exit(name)
                .is_some_and(|exit| !spec::should_restart(self.pod, container, role, exit.code))
    }

    /// Returns true if all app containers have exited for good, or if an init container has failed
    /// for good before any of them started.
    fn is_complete(&self) -> bool {
        let containers = spec::app_containers(self.pod);
        if containers.is_empty() || self.memory.durable.restarts_all.is_some() {
            return false;
        }
        if containers
            .iter()
            .all(|container| self.has_ended_for_good(container, Role::App))
        {
            return true;
        }
        // An init container that failed for good ends a pod whose containers have not begun.
        let latest = |container: &Container| self.seen.latest(&container.name);
        let begun = containers
            .iter()
            .filter_map(latest)
            .any(|instance| !self.memory.is_swept(&instance.id));
        !begun
            && spec::init_containers(self.pod).iter().any(|container| {
                spec::role_of_init(container) == Role::Init
                    && self.has_ended_for_good(container, Role::Init)
                    && self
                        .latest_exit(&container.name)
                        .is_some_and(|exit| exit.code != 0)
            })
    }

    /// Returns true if `operation` is neither running nor backing off. If it is backing off, plans
    /// a wake-up for the end of that.
    fn may_begin(&mut self, operation: &Operation) -> bool {
        if self.memory.is_running(operation) {
            return false;
        }
        match self.memory.retries.get(operation) {
            Some(backoff) if backoff.until() > self.now => {
                self.wake_at(backoff.until());
                false
            }
            _ => true,
        }
    }

    /// Adds an action to the plan.
    fn act(&mut self, action: Action) {
        self.plan.actions.push(action);
    }

    /// Asks for the next planning pass no later than `instant`.
    fn wake_at(&mut self, instant: Timestamp) {
        let earlier = self.plan.wake_at.is_none_or(|known| instant < known);
        if earlier {
            self.plan.wake_at = Some(instant);
        }
    }

    /// Plans to stop a container by `deadline`. If a stop is already running, plans another only
    /// for an earlier deadline.
    fn stop(&mut self, container: &str, id: &str, deadline: Timestamp, message: String) {
        let is_due = match self.memory.stopping.get(container) {
            Some(known) => deadline < *known,
            None => self.may_begin(&Operation::StopContainer(container.to_owned())),
        };
        if is_due {
            self.act(Action::StopContainer {
                container: container.to_owned(),
                id: id.to_owned(),
                deadline,
                message,
            });
        }
    }

    /// Plans to kill an earlier instance that still runs beside its successor. It gets no grace
    /// period and no preStop hook, because it shares the successor's volumes and IP address.
    fn kill_second_copy(&mut self, copy: &observation::Container) {
        let name = &copy.name;
        self.stop(
            name,
            &copy.id,
            self.now,
            format!("Killing an earlier instance of container {name} that still runs"),
        );
    }

    /// Marks a container as waiting in CrashLoopBackOff, and plans a wake-up at `until`.
    fn hold_back(&mut self, name: &str, (until, delay): (Timestamp, SignedDuration)) {
        self.wake_at(until);
        let delay = go_duration(delay);
        let message = format!(
            "back-off {delay} restarting failed container={name} pod={}",
            spec::long_name(self.pod)
        );
        self.plan
            .held_back
            .insert(name.to_owned(), Reason::new("CrashLoopBackOff", message));
    }

    /// Returns the next crash back-off if the container may restart now. Otherwise returns `Err`
    /// with the end and the length of the current back-off.
    fn restart_backoff(
        &self,
        name: &str,
        exit: &observation::Exit,
    ) -> Result<Backoff, (Timestamp, SignedDuration)> {
        let known = self.memory.container(name).and_then(|memory| memory.crash);
        if let Some(known) = known {
            let until = later(exit.finished_at, known.delay);
            let counts = exit.finished_at.duration_since(known.since) <= CRASH_LOOP.maximum * 2;
            if counts && until > self.now {
                return Err((until, known.delay));
            }
        }
        Ok(Backoff::after_failure(known, exit.finished_at, CRASH_LOOP))
    }
}
