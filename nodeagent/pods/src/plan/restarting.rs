//! A pod all of whose containers begin anew: see [`restart_all`].

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;

use super::{Plan, Planner};
use crate::memory::{Memory, Operation};
use crate::observation::Observation;
use crate::restart_all;
use crate::retry::backoff::Backoff;

/// One step at a time, so that the status shows each.
pub(crate) fn advance_restart_of_all(
    pod: &Pod,
    seen: &Observation,
    memory: &mut Memory,
    now: Timestamp,
) {
    let planner = Planner {
        pod,
        seen,
        memory,
        now,
        plan: Plan::default(),
    };
    if !restart_all::is_possible(pod) || planner.is_ending() || planner.is_complete() {
        return;
    }
    match planner.memory.durable.restarts_all.as_deref() {
        None => restart_all::notice(pod, seen, memory),
        Some(cause) if planner.is_still() => {
            if let Ok(crash) = planner.backoff_of_all(cause) {
                restart_all::sweep(pod, seen, memory, crash);
            }
        }
        Some(_) => {}
    }
}

impl Planner<'_> {
    /// There is no grace period, and so no preStop hook.
    pub(super) fn plan_restart_of_all(&mut self) {
        let (seen, memory) = (self.seen, self.memory);
        for instance in seen
            .containers
            .iter()
            .filter(|instance| instance.is_running())
        {
            self.stop(
                &instance.name,
                &instance.id,
                self.now,
                format!("Stopping container {}", instance.name),
            );
        }
        if let Some(cause) = memory
            .durable
            .restarts_all
            .as_deref()
            .filter(|_| self.is_still())
        {
            match self.backoff_of_all(cause) {
                Ok(_) => self.wake_at(self.now),
                Err(wait) => self.hold_back(cause, wait),
            }
        }
        self.wake_at_deadline();
    }

    /// No container runs, and none is about to.
    fn is_still(&self) -> bool {
        let moves = |operation| {
            matches!(
                operation,
                &Operation::StartContainer(_) | &Operation::StopContainer(_)
            )
        };
        self.seen.is_quiet() && !self.memory.running.iter().any(moves)
    }

    fn backoff_of_all(&self, cause: &str) -> Result<Option<Backoff>, (Timestamp, SignedDuration)> {
        self.latest_exit(cause)
            .map(|exit| self.restart_backoff(cause, exit))
            .transpose()
    }
}
