//! Compares the table with containerd's tasks, and deletes them. A task of which nothing is known
//! counts as running.

use std::path::Path;
use std::time::{Duration, SystemTime};

use containerd_client::services::v1::{
    DeleteTaskRequest, GetContainerRequest, GetRequest, StartRequest, WaitRequest,
};
use containerd_client::types::v1::Status;
use nodeagent_containerd::error::is_inconclusive;
use nodeagent_containerd::{QUICK_TIMEOUT, missing_is_fine};
use tonic::Code;

use super::handlers::Handler;
use super::shims::{Need, Silence};
use super::table::Row;
use super::{ContainerState, Error, Exit, Runtime, events, logs, oci, pinning, processes};

/// How long a comparison waits for an end that it found to be recorded. That then goes on by
/// itself.
const SETTLE_WAIT: Duration = Duration::from_secs(10);
/// How often the deletion of a containerd task is tried while the task is still exiting.
const DELETE_ATTEMPTS: u32 = 5;
/// What runc says to the start of a container that runs.
const ALREADY_STARTED: &str = "already running";
/// The name of a container's first process until runc executes the container's command in it.
const RUNC_INIT: &str = "runc:[2:INIT]";

enum TaskState {
    Created {
        pid: u32,
    },
    Running {
        pid: u32,
    },
    Stopped {
        exit_code: i32,
        finished_at: SystemTime,
    },
    /// containerd has no such task, which does not show that its processes are gone.
    Absent,
    Unknown(Silence),
}

impl Runtime {
    /// A list of tasks would not do: containerd asks one shim after the other, and leaves out a
    /// task after an error.
    async fn task_state(&self, id: &str) -> TaskState {
        let containerd = self.inner.containerd.with_timeout(Some(QUICK_TIMEOUT));
        let request = GetRequest {
            container_id: id.to_owned(),
            exec_id: String::new(),
        };
        let task = match containerd.tasks().get(request).await {
            Ok(response) => response.into_inner().process.unwrap_or_default(),
            Err(status) if status.code() == Code::NotFound => return TaskState::Absent,
            Err(_) => {
                let without_shim = containerd
                    .containers()
                    .get(GetContainerRequest { id: id.to_owned() })
                    .await;
                let responds = missing_is_fine(without_shim, "reading container").is_ok();
                return TaskState::Unknown(if responds {
                    Silence::Shim
                } else {
                    Silence::Containerd
                });
            }
        };
        match task.status() {
            Status::Created => TaskState::Created { pid: task.pid },
            Status::Running | Status::Paused | Status::Pausing => {
                TaskState::Running { pid: task.pid }
            }
            Status::Stopped => TaskState::Stopped {
                exit_code: task.exit_status as i32,
                finished_at: task
                    .exited_at
                    .map_or_else(SystemTime::now, events::system_time),
            },
            // containerd has waited two seconds for the shim (`getProcessState` in
            // `services/tasks/local.go`).
            Status::Unknown => TaskState::Unknown(Silence::Shim),
        }
    }

    /// Asks a shim for the task that it was started for, whatever state that task's container is
    /// in.
    pub(super) async fn probe_shim(&self, shim_id: &str) -> Result<(), Silence> {
        if self.inner.table.sandbox(shim_id).is_some() {
            return self.sync_sandbox(shim_id).await;
        }
        if let TaskState::Unknown(silence) = self.task_state(shim_id).await {
            Err(silence)
        } else {
            Ok(())
        }
    }

    pub(super) async fn sync_sandbox(&self, id: &str) -> Result<(), Silence> {
        let Some(sandbox) = self.inner.table.sandbox(id) else {
            return Ok(());
        };
        if let Some(pins) = &sandbox.pins {
            if sandbox.ready && !pinning::is_pinned(pins, sandbox.netns.as_deref()) {
                self.sandbox_ended(id);
            }
            return Ok(());
        }
        let note_pid = |pid| {
            self.inner.table.change_sandbox(id, |sandbox| {
                sandbox.pid = if sandbox.ready { pid } else { 0 }
            });
        };
        match self.task_state(id).await {
            TaskState::Unknown(silence) => {
                if sandbox.ready && sandbox.pid == 0 {
                    note_pid(self.first_process(&oci::cgroup_of(&sandbox.cgroup_parent, id)));
                }
                return Err(silence);
            }
            // It may have been on its way up, and be ready by now.
            _ if !sandbox.ready => {}
            TaskState::Running { pid } => note_pid(pid),
            TaskState::Created { .. } | TaskState::Stopped { .. } => self.sandbox_ended(id),
            TaskState::Absent => {
                self.inner.shims.distrust(id);
                self.sandbox_ended(id);
            }
        }
        Ok(())
    }

    pub(super) async fn sync_container(&self, id: &str) -> Result<(), Silence> {
        let Some(row) = self.inner.table.row(id) else {
            return Ok(());
        };
        if row.ending
            || row.container.exit().is_some()
            || logs::unstarted_mark(&self.inner.options, id).exists()
        {
            return Ok(());
        }
        let (runtime, ended) = (self.clone(), id.to_owned());
        match self.task_state(id).await {
            TaskState::Running { pid } => self.count_as_running(&row, pid),
            TaskState::Unknown(silence) => {
                if row.container.pid == 0 {
                    self.count_as_running(&row, self.first_process(&row.record.cgroup));
                }
                return Err(silence);
            }
            TaskState::Stopped {
                exit_code,
                finished_at,
            } => {
                self.count_as_running(&row, row.container.pid);
                wait_a_while(
                    async move { runtime.task_ended(&ended, exit_code, finished_at).await },
                )
                .await;
            }
            TaskState::Created { .. } if row.container.is_running() => {
                return self.repeat_start(&row).await;
            }
            // A shim that loses containerd kills `runc start`, and may not notice that the
            // container runs already.
            TaskState::Created { pid }
                if Handler::of_record(&row.record.runtime).is_runc() && has_left_runc(pid) =>
            {
                self.count_as_running(&row, pid);
                return self.repeat_start(&row).await;
            }
            // It never ran: whoever made it starts or replaces it.
            TaskState::Created { .. } => {}
            // It may have run, and nobody can say how it ended.
            TaskState::Absent => {
                self.inner.shims.distrust(&self.shim_of(id));
                self.count_as_running(&row, row.container.pid);
                let exit = Exit {
                    started_at: log_began(&row.record.log_path),
                    finished_at: SystemTime::now(),
                    exit_code: 137,
                    signal: 0,
                    reason: "ContainerStatusUnknown".into(),
                    message: "The container could not be located when the pod was terminated"
                        .into(),
                };
                wait_a_while(async move { runtime.settle(&ended, exit).await }).await;
            }
        }
        Ok(())
    }

    /// `pid` is 0 where no process is known.
    fn count_as_running(&self, row: &Row, pid: u32) {
        let started_at = processes::started_at(pid).or_else(|| log_began(&row.record.log_path));
        let started_at = started_at.unwrap_or(row.record.created_at);
        self.inner.table.change(&row.container.id, |container| {
            if container.state == ContainerState::Created {
                container.state = ContainerState::Running { started_at };
            }
            if container.is_running() {
                container.pid = pid;
            }
        });
        if !row.container.is_running() || pid != row.container.pid {
            self.expect_exit_event(&row.container.id, pid);
        }
    }

    /// For a container that counts as running because its start got no response, and whose shim
    /// never got that request.
    async fn repeat_start(&self, row: &Row) -> Result<(), Silence> {
        let start = StartRequest {
            container_id: row.container.id.clone(),
            exec_id: String::new(),
        };
        match self
            .inner
            .containerd
            .with_timeout(Some(QUICK_TIMEOUT))
            .tasks()
            .start(start)
            .await
        {
            Ok(_) => {}
            Err(status) if is_inconclusive(&status) => return Err(Silence::Shim),
            // The first request has arrived after all.
            Err(status) if status.message().contains(ALREADY_STARTED) => {}
            Err(_)
                if !matches!(
                    self.task_state(&row.container.id).await,
                    TaskState::Created { .. }
                ) => {}
            Err(status) => {
                tracing::warn!(container = row.container.id, %status, "cannot start a container; killing it");
                self.kill_remains(row).await;
            }
        }
        Ok(())
    }

    /// Deletes a container's task, waiting for its exit if it still runs, and guards against a shim
    /// that hangs.
    pub(super) async fn delete_task(&self, id: &str) -> Result<(), Error> {
        if !self
            .inner
            .table
            .row(id)
            .is_some_and(|row| row.is_task_deleted)
        {
            self.through_shim(id, Need::Progress, self.delete_when_ended(id))
                .await?;
            self.inner
                .table
                .change_row(id, |row| row.is_task_deleted = true);
        }
        self.kill_shim_if_distrusted(id).await;
        Ok(())
    }

    /// Asks containerd to delete a task. If the task is still exiting, waits for that and tries
    /// again.
    pub(super) async fn delete_when_ended(&self, id: &str) -> Result<(), Error> {
        for attempt in 1.. {
            let delete = DeleteTaskRequest {
                container_id: id.to_string(),
            };
            match self.inner.containerd.tasks().delete(delete).await {
                // containerd responds with either code for a task that is still exiting.
                Err(status)
                    if attempt < DELETE_ATTEMPTS
                        && matches!(status.code(), Code::FailedPrecondition | Code::Unknown) =>
                {
                    let wait = WaitRequest {
                        container_id: id.to_string(),
                        exec_id: String::new(),
                    };
                    missing_is_fine(
                        self.inner.containerd.tasks().wait(wait).await,
                        "waiting for task",
                    )?;
                }
                outcome => return missing_is_fine(outcome, "removing task").map(|_| ()),
            }
        }
        Ok(())
    }
}

fn has_left_runc(pid: u32) -> bool {
    processes::name(pid).is_some_and(|name| name != RUNC_INIT)
}

async fn wait_a_while(work: impl Future<Output = ()> + Send + 'static) {
    let _ = tokio::time::timeout(SETTLE_WAIT, keelson_process::spawn(work)).await;
}

/// The logger makes the file when the container starts.
fn log_began(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).ok()?.created().ok()
}
