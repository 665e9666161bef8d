//! Shims that do not respond. A shim goes by the ID of the task that it was started for.
//!
//! The shim of a pause container serves all containers of its sandbox. Without one, each container
//! has a shim of its own: a shared shim exits with its last task (`Shutdown` in containerd's
//! `runc/task/service.go`), also while the next one is being created.
//!
//! No shim is polled until a call to it is slow, or it fails to report an exit that the kernel
//! shows. A silent shim is reported. It is killed only if a container's start or end waits for it,
//! because containerd then kills all of its containers.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::join_all;
use nix::libc::SIGKILL;
use nodeagent_host::untrusted::{FILE_SYSTEM_TIMEOUT, blocking_within};
use parking_lot::Mutex;
use tokio::sync::broadcast;

use super::occupancy::Occupancy;
use super::{ContainerFilter, Inner, Runtime, Sandbox, processes};

/// A call or an exit event that takes this long is a reason to poll the shim.
const SLOW: Duration = Duration::from_secs(5);
/// Silence is counted in polls, so time in which the agent or containerd did not run is not held
/// against a shim.
const POLL_PERIOD: Duration = Duration::from_secs(3);
const POLLS_UNTIL_REPORT: u32 = 2;
const POLLS_BETWEEN_REPORTS: u32 = 20;
/// The Node's condition makes `keelson status` fail, which a busy disk should not.
const POLLS_UNTIL_CONDITION: u32 = 6;
const POLLS_UNTIL_KILL: u32 = 10;
/// This is longer than a call's deadline, because a shim responds to nothing while it creates a
/// container.
const POLLS_UNTIL_KILL_WITH_CONTAINERS: u32 = 50;
const REPORT_BACKLOG: usize = 256;

/// Which process does not respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    Shim,
    Containerd,
}

/// What waits for a shim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    /// The pod runs on without it.
    Response,
    /// A container cannot start or end without it.
    Progress,
}

/// A warning for a pod whose shim does not respond.
#[derive(Clone, Debug)]
pub struct SilentShim {
    pub pod_uid: String,
    pub message: &'static str,
}

pub struct Shims {
    /// The shims that have been slow, or of whose tasks containerd has lost one.
    distrusted: Mutex<HashMap<String, Polling>>,
    reports: broadcast::Sender<SilentShim>,
}

#[derive(Default)]
struct Polling {
    is_running: bool,
    /// What has come up since the last poll began.
    new_need: Option<Need>,
}

impl Default for Shims {
    fn default() -> Self {
        Shims {
            distrusted: Mutex::default(),
            reports: broadcast::Sender::new(REPORT_BACKLOG),
        }
    }
}

impl Shims {
    /// A shim that has a task of which containerd does not know never exits by itself.
    pub fn distrust(&self, shim_id: &str) {
        self.distrusted
            .lock()
            .entry(shim_id.to_owned())
            .or_default();
    }

    /// Returns what the next poll is for, or ends the polling. `unmet` is what the last poll left
    /// open.
    fn next_need(&self, shim_id: &str, unmet: Option<Need>) -> Option<Need> {
        let mut distrusted = self.distrusted.lock();
        let polling = distrusted.get_mut(shim_id)?;
        let need = polling.new_need.take().max(unmet);
        polling.is_running = need.is_some();
        need
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Report,
    Kill,
}

fn step(silent_polls: u32, need: Need, has_running_containers: bool) -> Step {
    let limit = if has_running_containers {
        POLLS_UNTIL_KILL_WITH_CONTAINERS
    } else {
        POLLS_UNTIL_KILL
    };
    if need == Need::Progress && silent_polls >= limit {
        return Step::Kill;
    }
    if silent_polls % POLLS_BETWEEN_REPORTS == POLLS_UNTIL_REPORT {
        Step::Report
    } else {
        Step::Wait
    }
}

impl Runtime {
    pub fn silent_shims(&self) -> broadcast::Receiver<SilentShim> {
        self.inner.shims.reports.subscribe()
    }

    /// Awaits calls that the shim of a container or sandbox serves, and has the shim polled while
    /// they are slow.
    pub(super) async fn through_shim<T>(
        &self,
        id: &str,
        need: Need,
        calls: impl Future<Output = T>,
    ) -> T {
        let mut calls = Box::pin(calls);
        loop {
            match tokio::time::timeout(SLOW, &mut calls).await {
                Ok(outcome) => return outcome,
                Err(_) => self.poll_shim(id, need),
            }
        }
    }

    /// Has the shim polled if the container's first process ends and no event says so. A `pid` of 0
    /// counts as ended.
    pub(super) fn expect_exit_event(&self, id: &str, pid: u32) {
        let (inner, id) = (Arc::downgrade(&self.inner), id.to_owned());
        keelson_process::spawn(async move {
            if pid != 0 && processes::ended(pid).await.is_err() {
                return;
            }
            loop {
                tokio::time::sleep(SLOW).await;
                let Some(inner) = inner.upgrade() else { return };
                if !inner
                    .table
                    .row(&id)
                    .is_some_and(|row| row.container.is_running() && row.container.pid == pid)
                {
                    return;
                }
                Runtime { inner }.poll_shim(&id, Need::Progress);
            }
        });
    }

    /// Returns the sandbox that has this ID, or a container with this ID.
    fn sandbox_around(&self, id: &str) -> Option<Sandbox> {
        self.inner.table.sandbox(
            &self
                .inner
                .table
                .row(id)
                .map_or_else(|| id.to_owned(), |row| row.record.sandbox_id),
        )
    }

    /// Returns the ID of the shim that serves a container or sandbox.
    pub(super) fn shim_of(&self, id: &str) -> String {
        self.sandbox_around(id)
            .as_ref()
            .map_or(id, |sandbox| sandbox.shim_group(id))
            .to_owned()
    }

    /// Polls the shim of a container or sandbox until it has told the state of all its tasks.
    pub(super) fn poll_shim(&self, id: &str, need: Need) {
        let Some(sandbox) = self.sandbox_around(id) else {
            return;
        };
        let shim_id = self.shim_of(id);
        let mut distrusted = self.inner.shims.distrusted.lock();
        let polling = distrusted.entry(shim_id.clone()).or_default();
        polling.new_need = polling.new_need.max(Some(need));
        if !std::mem::replace(&mut polling.is_running, true) {
            keelson_process::spawn(poll(Arc::downgrade(&self.inner), sandbox, shim_id));
        }
    }

    /// To be called when all tasks of the shim have ended.
    pub(super) async fn kill_shim_if_distrusted(&self, shim_id: &str) {
        let is_distrusted = self.inner.shims.distrusted.lock().remove(shim_id).is_some();
        if is_distrusted {
            self.kill_shim(shim_id).await;
        }
    }

    pub(super) async fn kill_shim(&self, shim_id: &str) {
        // Or the exit of a container would restart it in a sandbox that is about to die.
        self.sandbox_ended(shim_id);
        let id = shim_id.to_owned();
        match blocking_within(shim_id, FILE_SYSTEM_TIMEOUT, move || {
            processes::shims_of(&id)
        })
        .await
        .flatten()
        {
            Ok(shims) => {
                for shim in shims {
                    processes::signal(shim, SIGKILL);
                }
            }
            Err(error) => tracing::warn!(task = shim_id, %error, "cannot find a shim"),
        }
    }

    fn report_shim(&self, sandbox: &Sandbox, message: &'static str) {
        tracing::warn!(
            pod = sandbox.pod.name,
            namespace = sandbox.pod.namespace,
            sandbox = sandbox.id,
            "{message}"
        );
        // Nobody listens while the node stops.
        let _ = self.inner.shims.reports.send(SilentShim {
            pod_uid: sandbox.pod.uid.clone(),
            message,
        });
    }
}

async fn poll(inner: Weak<Inner>, sandbox: Sandbox, shim_id: String) {
    let filter = ContainerFilter {
        sandbox_id: Some(sandbox.id.clone()),
        ..ContainerFilter::default()
    };
    let (mut unmet, mut silent_polls) = (None, 0);
    let mut ticks = tokio::time::interval(POLL_PERIOD);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(runtime) = inner.upgrade().map(|inner| Runtime { inner }) else {
            return;
        };
        let need = runtime.inner.shims.next_need(&shim_id, unmet);
        let is_stalled = need.is_some() && silent_polls >= POLLS_UNTIL_CONDITION;
        runtime.damage().set_stalled(
            (&sandbox.pod.namespace, &sandbox.pod.name),
            "the containerd shim",
            is_stalled,
        );
        let Some(need) = need else { return };
        let mut containers = runtime.inner.table.containers(&filter);
        containers.retain(|container| sandbox.shim_group(&container.id) == shim_id);
        let of_containers = join_all(
            containers
                .iter()
                .map(|container| runtime.sync_container(&container.id)),
        );
        let (of_shim, of_containers) = tokio::join!(runtime.probe_shim(&shim_id), of_containers);
        let synced = of_containers.into_iter().fold(of_shim, Result::and);
        unmet = synced.is_err().then_some(need);
        match synced {
            Ok(()) => silent_polls = 0,
            Err(Silence::Shim) => silent_polls += 1,
            Err(Silence::Containerd) => continue,
        }
        let mut rows = containers
            .iter()
            .filter_map(|container| runtime.inner.table.row(&container.id));
        let has_running_containers = rows.any(|row| {
            row.container.exit().is_none()
                && !matches!(runtime.occupancy(&row.record.cgroup), Occupancy::Empty)
        });
        match step(silent_polls, need, has_running_containers) {
            Step::Wait => {}
            Step::Report => runtime.report_shim(
                &sandbox,
                "The pod's containerd shim does not respond, so no container or command can start under it",
            ),
            Step::Kill => {
                runtime.report_shim(
                    &sandbox,
                    "The pod's containerd shim did not respond, and is killed with its containers",
                );
                runtime.kill_shim(&shim_id).await;
                silent_polls = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nodeagent_containerd::TIMEOUT;

    use super::*;

    fn killed_after(need: Need, has_running_containers: bool) -> Option<Duration> {
        (0..10_000)
            .find(|polls| step(*polls, need, has_running_containers) == Step::Kill)
            .map(|it| POLL_PERIOD * it)
    }

    #[test]
    fn a_silent_shim_is_killed_only_for_a_start_or_an_end_and_later_if_that_costs_a_container() {
        assert_eq!(
            [true, false].map(|running| killed_after(Need::Response, running)),
            [None, None]
        );
        assert_eq!(
            killed_after(Need::Progress, false),
            Some(Duration::from_secs(30))
        );
        assert!(
            killed_after(Need::Progress, true) > Some(TIMEOUT),
            "a slow creation kills no other container"
        );
        assert_eq!(
            [0, 1, 2].map(|polls| step(polls, Need::Response, true)),
            [Step::Wait, Step::Wait, Step::Report]
        );
    }
}
