//! The start of a created container.

use std::time::SystemTime;

use containerd_client::services::v1::{CreateTaskRequest, StartRequest};
use nodeagent_containerd::error::is_inconclusive;
use nodeagent_containerd::oci_failure;
use nodeagent_host::redaction::Redaction;
use tonic::Code;

use super::handlers::Handler;
use super::record::ContainerRecord;
use super::shims::Need;
use super::table::Row;
use super::user_namespace::{self, Shifted};
use super::{Container, ContainerState, Error, Event, Exit, Runtime, blocking, logs, volatile};

const START_ERROR_EXIT_CODE: i32 = 128;

/// The outcome of a start that was not rejected.
#[derive(Clone, Copy)]
enum Start {
    Confirmed {
        pid: u32,
    },
    /// The request got no response. The container counts as running until its shim says otherwise.
    Unknown {
        pid: u32,
    },
}

impl Runtime {
    /// Starts a created container. An error leaves it Exited with reason `StartError` and exit code
    /// 128, or Created if containerd or the shim did not respond before it could run. A container
    /// whose sandbox has died is removed. `redaction` is applied to the error, which also becomes
    /// the exit message.
    ///
    /// `gate` is asked when the container's process is in its cgroup but has run no code yet. Its
    /// error removes the container.
    #[keelson_process::boxed]
    pub async fn start_container(
        &self,
        id: &str,
        redaction: Redaction,
        gate: Box<dyn FnOnce() -> Result<(), String> + Send>,
    ) -> Result<Container, Error> {
        let (runtime, id) = (self.clone(), id.to_string());
        super::to_the_end(async move { runtime.start(&id, &redaction, gate).await }).await
    }

    /// Starts a container unless it already runs, and records the outcome in the table.
    async fn start(
        &self,
        id: &str,
        redaction: &Redaction,
        gate: impl FnOnce() -> Result<(), String>,
    ) -> Result<Container, Error> {
        let row = self.inner.table.require(id)?;
        if row.container.is_running() {
            return Ok(row.container);
        }
        // Side by side, so that the start does not wait for containerd's disk.
        let creation = self.through_shim(id, Need::Response, self.create_task(id, &row.record));
        let (created, kept) = tokio::join!(creation, self.keep_shim(id, &row.record));
        let started = match kept.and(created) {
            Ok((pid, _streams)) => {
                if let Err(reason) = gate() {
                    return self.remove_container(id).await.and(Err(Error::Oci(reason)));
                }
                self.through_shim(id, Need::Response, self.start_task(id, pid))
                    .await
            }
            Err(error) => Err(error),
        };
        match started {
            Ok(start) => self.record_started(id, start),
            Err(error) if error.is_inconclusive() => {
                self.poll_shim(id, Need::Progress);
                Err(error)
            }
            Err(error) => self.fail_start(id, &row, error, redaction).await,
        }
    }

    /// Marks a container as running unless it has already exited, arranges to learn of its exit,
    /// and announces the start.
    fn record_started(&self, id: &str, start: Start) -> Result<Container, Error> {
        let (Start::Confirmed { pid } | Start::Unknown { pid }) = start;
        let started_at = SystemTime::now();
        let container = self.inner.table.change(id, |container| {
            // The container may have exited already.
            if container.state == ContainerState::Created {
                container.state = ContainerState::Running { started_at };
                container.pid = pid;
            } else if let ContainerState::Exited(exit) = &mut container.state {
                exit.started_at
                    .get_or_insert(started_at.min(exit.finished_at));
            }
        });
        let container = container.ok_or_else(|| Error::NotFound {
            kind: "container",
            id: id.to_string(),
        })?;
        self.expect_exit_event(id, pid);
        if let Start::Unknown { .. } = start {
            self.poll_shim(id, Need::Progress);
        }
        self.inner.table.announce(Event::ContainerStarted {
            pod_uid: container.pod.uid.clone(),
            container_id: id.to_string(),
        });
        Ok(container)
    }

    /// Records a failed start as an exit with reason `StartError`, or removes the container if its
    /// sandbox has died. Always fails: with the redacted `error`, or with the error of the
    /// clean-up.
    async fn fail_start(
        &self,
        id: &str,
        row: &Row,
        error: Error,
        redaction: &Redaction,
    ) -> Result<Container, Error> {
        let (now, message) = (SystemTime::now(), redaction.apply(&error.to_string()));
        let quotes_secret = message != error.to_string();
        // The runtime has also written its error to the logger, which drops it only until the
        // container is removed.
        if quotes_secret && let Err(error) = logs::discard(&row.record) {
            tracing::warn!(container = id, %error, "cannot empty the log of a container that did not start");
        }
        let error = if quotes_secret {
            Error::Oci(message)
        } else {
            error
        };
        let exit = Exit {
            started_at: None,
            finished_at: now,
            exit_code: START_ERROR_EXIT_CODE,
            signal: 0,
            reason: "StartError".into(),
            message: error.to_string(),
        };
        self.delete_task(id).await?;
        let _ = self.sync_sandbox(&row.record.sandbox_id).await;
        match self.inner.table.sandbox(&row.record.sandbox_id) {
            Some(sandbox) if sandbox.ready => self.settle(id, exit).await,
            // The container has not failed, and gets its start in the pod's next sandbox.
            _ => self.remove_container(id).await?,
        }
        Err(error)
    }

    /// Sets up the container's mounts and log streams, and creates its containerd task. Returns its
    /// PID, or 0 if that is unknown.
    async fn create_task(
        &self,
        id: &str,
        record: &ContainerRecord,
    ) -> Result<(u32, logs::Streams), Error> {
        let inner = &self.inner;
        inner
            .table
            .change_row(id, |row| row.is_task_deleted = false);
        let mut rootfs = self.snapshot_mounts(id).await?;
        let _marker = record.volatile.then(|| volatile::skip_syncs(&mut rootfs));
        let sandbox = inner.table.require_sandbox(&record.sandbox_id)?;
        let mut shifted = None;
        if let Some(first) = sandbox.first_user {
            let (directory, sources) = (self.shifted_mounts().join(id), record.shifted.clone());
            let failed = Error::io("shifting the mounts of", id.to_owned());
            let shift = move || {
                let shifted = Shifted::new(directory, (sandbox.pid, first), &sources, &mut rootfs)
                    .map_err(failed)?;
                Ok((Some(shifted), rootfs))
            };
            (shifted, rootfs) = blocking(shift).await?;
        }
        let streams = logs::streams(&inner.options, &inner.logger, id, record)?;
        if let Err(error) = logs::link(&inner.options, id, record) {
            tracing::warn!(container = id, %error, "log collectors will not find a container's log");
        }
        let task = CreateTaskRequest {
            container_id: id.to_string(),
            rootfs,
            stdin: streams.stdin.clone(),
            stdout: streams.stdout.clone(),
            stderr: streams.stderr.clone(),
            terminal: record.tty,
            options: Handler::of_record(&record.runtime)
                .shim_options(inner.options.runc_root.as_deref()),
            ..CreateTaskRequest::default()
        };
        let pid = match inner.containerd.tasks().create(task).await {
            Ok(created) => created.into_inner().pid,
            // An earlier agent created the task, and died before starting it.
            Err(status) if status.code() == Code::AlreadyExists => 0,
            Err(status) => return Err(oci_failure(status)),
        };
        if shifted.is_some() && pid != 0 {
            user_namespace::give_streams(pid)
                .map_err(Error::io("giving away the streams of", id))?;
        }
        Ok((pid, streams))
    }

    async fn start_task(&self, id: &str, pid: u32) -> Result<Start, Error> {
        let inner = &self.inner;
        logs::mark_started(&inner.options, id).map_err(Error::io("marking as started", id))?;
        let start = StartRequest {
            container_id: id.to_string(),
            exec_id: String::new(),
        };
        match inner.containerd.tasks().start(start).await {
            Ok(started) => Ok(Start::Confirmed {
                pid: started.into_inner().pid.max(pid),
            }),
            Err(status) if is_inconclusive(&status) => Ok(Start::Unknown { pid }),
            Err(status) => Err(oci_failure(status)),
        }
    }
}
