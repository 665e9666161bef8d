//! Commands in running containers: with streams for a person, or to completion for probes and
//! hooks.

mod streams;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use containerd_client::services::v1::{
    DeleteProcessRequest, ExecProcessRequest, GetContainerRequest, KillRequest, ResizePtyRequest,
    StartRequest, WaitRequest,
};
use futures::future::OptionFuture;
use nodeagent_containerd::error::is_inconclusive;
use nodeagent_containerd::{QUICK_TIMEOUT, failed, missing_is_fine, no_response};
use oci_spec::runtime::{Process, Spec};
use prost_types::Any;
use tokio::io::AsyncWrite;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;

use self::streams::{Stdin, collect, forward, open_reader};
use super::shims::Need;
use super::stdin::Unread;
use super::{
    Error, ExecResult, ExecSpec, Output, Runtime, Session, TerminalSize, logs, processes, random_id,
};

const PROCESS_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Process";
const READ_SIZE: usize = 16 << 10;
/// How many output chunks are buffered for a slow reader before the command has to wait.
const BACKLOG: usize = 16;
/// What a command run to completion may say, a stream.
const RESULT_LIMIT: usize = 16 << 10;
/// How long output is waited for after the command ended: a child that it left may hold the pipe
/// for ever.
const DRAIN_LIMIT: Duration = Duration::from_secs(1);

/// Commands that are being started in one container. A container can make a start hang for ever,
/// with a named pipe as its /etc/passwd, and its probes would pile up.
pub(super) const PARALLEL_STARTS: usize = 8;
/// Sent along as the call's deadline, at which the shim kills runc. Until then the container cannot
/// be stopped.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How often, a second apart, the wait for a command is begun again: the command outlives a restart
/// of containerd.
const WAIT_RETRIES: u32 = 120;

/// Ends the exec when it is dropped before its end.
pub(crate) struct Control {
    resizer: Resizer,
    end: End,
}

enum End {
    /// A command: its exit code comes from containerd.
    Exec(ExecGuard),
    /// The container itself.
    Attach {
        runtime: Runtime,
        container_id: String,
    },
}

/// Resizes a session's terminal from wherever the sizes come from.
#[derive(Clone)]
pub struct Resizer {
    runtime: Runtime,
    container_id: String,
    exec_id: String,
    tty: bool,
}

impl Resizer {
    /// Ignored without a terminal.
    pub async fn resize(&self, size: TerminalSize) -> Result<(), Error> {
        if !self.tty {
            return Ok(());
        }
        let request = ResizePtyRequest {
            container_id: self.container_id.clone(),
            exec_id: self.exec_id.clone(),
            width: size.width.into(),
            height: size.height.into(),
        };
        missing_is_fine(
            self.runtime
                .inner
                .containerd
                .tasks()
                .resize_pty(request)
                .await,
            "resizing terminal",
        )
        .map(|_| ())
    }
}

impl Session {
    pub async fn resize(&self, size: TerminalSize) -> Result<(), Error> {
        self.control.resizer.resize(size).await
    }

    pub fn resizer(&self) -> Resizer {
        self.control.resizer.clone()
    }

    /// The exit code, once the command has ended; drain `output` too. For attach: of the container.
    pub async fn wait(&mut self) -> Result<i32, Error> {
        match &mut self.control.end {
            End::Exec(guard) => guard.wait().await,
            End::Attach {
                runtime,
                container_id,
            } => {
                let ended = runtime.wait_for_exit(container_id).await?;
                ended
                    .exit()
                    .map(|exit| exit.exit_code)
                    .ok_or_else(|| Error::NotRunning(container_id.clone()))
            }
        }
    }
}

/// An exec in containerd: gone from there, killed if need be, when this is dropped.
struct ExecGuard {
    runtime: Runtime,
    container_id: String,
    exec_id: String,
    directory: PathBuf,
    /// 0 until it has started.
    pid: u32,
    exit: Option<i32>,
}

impl ExecGuard {
    async fn wait(&mut self) -> Result<i32, Error> {
        if let Some(code) = self.exit {
            return Ok(code);
        }
        let request = WaitRequest {
            container_id: self.container_id.clone(),
            exec_id: self.exec_id.clone(),
        };
        let mut tasks = self.runtime.inner.containerd.with_timeout(None).tasks();
        let mut retries = 0..WAIT_RETRIES;
        let response = loop {
            match tasks.wait(request.clone()).await {
                Err(status) if is_inconclusive(&status) && retries.next().is_some() => {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                response => break response,
            }
        };
        let code = response
            .map_err(failed("waiting for command"))?
            .into_inner()
            .exit_status as i32;
        self.exit = Some(code);
        Ok(code)
    }

    /// The kernel decides whether the command took too long, because containerd or the shim may
    /// only be late with its exit.
    async fn wait_within(&mut self, timeout: Duration) -> Result<i32, Error> {
        let pid = self.pid;
        let mut wait = std::pin::pin!(self.wait());
        match tokio::time::timeout(timeout, &mut wait).await {
            Ok(outcome) => return outcome,
            Err(_) if pid == 0 || processes::is_running(pid) => {
                return Err(Error::ExecTimeout(timeout));
            }
            Err(_) => {}
        }
        tokio::time::timeout(QUICK_TIMEOUT, wait)
            .await
            .map_err(|_| no_response("waiting for command"))?
    }
}

impl Drop for ExecGuard {
    fn drop(&mut self) {
        let runtime = self.runtime.clone();
        let (container_id, exec_id) = (self.container_id.clone(), self.exec_id.clone());
        let (directory, ended) = (self.directory.clone(), self.exit.is_some());
        let Ok(handle) = tokio::runtime::Handle::try_current() else {
            return;
        };
        keelson_process::spawn_on(&handle, async move {
            let containerd = &runtime.inner.containerd;
            if !ended {
                let kill = KillRequest {
                    container_id: container_id.clone(),
                    exec_id: exec_id.clone(),
                    signal: nix::libc::SIGKILL as u32,
                    all: false,
                };
                let killed = containerd.tasks().kill(kill).await;
                if killed.is_ok() {
                    let wait = WaitRequest {
                        container_id: container_id.clone(),
                        exec_id: exec_id.clone(),
                    };
                    let _ = containerd.tasks().wait(wait).await;
                }
            }
            let delete = DeleteProcessRequest {
                container_id,
                exec_id,
            };
            let _ = containerd.tasks().delete_process(delete).await;
            let _ = fs::remove_dir_all(directory);
        });
    }
}

/// Reading ends of a command's pipes, and the writing end of its stdin.
struct Pipes {
    stdin: Option<pipe::Sender>,
    stdout: Option<pipe::Receiver>,
    stderr: Option<pipe::Receiver>,
}

impl Runtime {
    #[keelson_process::boxed]
    pub async fn exec(&self, spec: ExecSpec) -> Result<Session, Error> {
        let (guard, pipes) = self.start_exec(&spec).await?;
        let resizer = Resizer {
            runtime: self.clone(),
            container_id: spec.container_id.clone(),
            exec_id: guard.exec_id.clone(),
            tty: spec.tty,
        };
        let (sender, output) = mpsc::channel(BACKLOG);
        if let Some(stdout) = pipes.stdout {
            keelson_process::spawn(forward(stdout, sender.clone(), Output::Stdout));
        }
        if let Some(stderr) = pipes.stderr {
            keelson_process::spawn(forward(stderr, sender, Output::Stderr));
        }
        let stdin = pipes.stdin.map(|pipe| {
            Box::new(Stdin {
                pipe,
                close: Some(resizer.clone()),
            }) as _
        });
        Ok(Session {
            stdin,
            output,
            ends_with_input: false,
            control: Control {
                resizer,
                end: End::Exec(guard),
            },
        })
    }

    /// Runs to completion; killed when it has run for `timeout`. As in containerd's CRI, the time
    /// of its start does not count.
    #[keelson_process::boxed]
    pub async fn exec_sync(
        &self,
        container_id: &str,
        command: &[String],
        timeout: Duration,
    ) -> Result<ExecResult, Error> {
        let spec = ExecSpec {
            container_id: container_id.to_string(),
            command: command.to_vec(),
            stdout: true,
            stderr: true,
            ..ExecSpec::default()
        };
        let (mut guard, pipes) = self.start_exec(&spec).await?;
        let stdout = collect(pipes.stdout);
        let stderr = collect(pipes.stderr);
        let exit_code = guard.wait_within(timeout).await?;
        let (stdout, stderr) = tokio::join!(stdout.finish(), stderr.finish());
        Ok(ExecResult {
            exit_code,
            stdout,
            stderr,
        })
    }

    /// Goes on to its end if it is given up: the shim waits half a minute for the reader of a pipe
    /// that has gone, and nothing in the container can be killed meanwhile.
    async fn start_exec(&self, spec: &ExecSpec) -> Result<(ExecGuard, Pipes), Error> {
        let (runtime, spec) = (self.clone(), spec.clone());
        let permit = self.inner.exec_starts.acquire(&spec.container_id).await;
        let starting = keelson_process::spawn(async move {
            let _permit = permit;
            runtime
                .through_shim(
                    &spec.container_id,
                    Need::Response,
                    runtime.begin_exec(&spec),
                )
                .await
        });
        starting.await.unwrap_or_else(|error| {
            Err(Error::Oci(format!(
                "the start of a command broke off: {error}"
            )))
        })
    }

    async fn begin_exec(&self, spec: &ExecSpec) -> Result<(ExecGuard, Pipes), Error> {
        let row = self.inner.table.require(&spec.container_id)?;
        if !row.container.is_running() {
            return Err(Error::NotRunning(spec.container_id.clone()));
        }
        let process = self.process_of(&spec.container_id).await?;
        let process = exec_process(process, spec);
        let exec_id = format!("exec-{}", random_id(8));
        let directory = logs::directory(&self.inner.options, &exec_id);
        let mut guard = ExecGuard {
            runtime: self.clone(),
            container_id: spec.container_id.clone(),
            exec_id: exec_id.clone(),
            directory: directory.clone(),
            pid: 0,
            exit: None,
        };

        let path = |wanted: bool, name: &str| -> Result<Option<PathBuf>, Error> {
            if wanted {
                logs::fifo(&directory, name).map(Some)
            } else {
                Ok(None)
            }
        };
        let stdin = path(spec.stdin, "stdin")?;
        let stdout = path(spec.stdout || spec.tty, "stdout")?;
        // A terminal has one output.
        let stderr = path(spec.stderr && !spec.tty, "stderr")?;
        let text = |path: &Option<PathBuf>| {
            path.as_ref()
                .map(|path| path.display().to_string())
                .unwrap_or_default()
        };
        // Without a terminal the shim opens both outputs, wanted or not.
        let output = |path: &Option<PathBuf>| match path {
            None if !spec.tty => "/dev/null".to_owned(),
            path => text(path),
        };
        let value =
            serde_json::to_vec(&process).map_err(|error| Error::InvalidSpec(error.to_string()))?;
        let request = ExecProcessRequest {
            container_id: spec.container_id.clone(),
            stdin: text(&stdin),
            stdout: output(&stdout),
            stderr: output(&stderr),
            terminal: spec.tty,
            spec: Some(Any {
                type_url: PROCESS_TYPE.into(),
                value,
            }),
            exec_id: exec_id.clone(),
        };
        // Ours are open before the shim's, so that none of its opens waits.
        let read = |path: Option<PathBuf>| path.map(|path| open_reader(&path)).transpose();
        let (stdout, stderr) = (read(stdout)?, read(stderr)?);
        let mut tasks = self
            .inner
            .containerd
            .with_timeout(Some(START_TIMEOUT))
            .tasks();
        tasks.exec(request).await.map_err(exec_failure)?;
        let stdin = stdin.map(Unread::open).transpose()?;
        let start = StartRequest {
            container_id: spec.container_id.clone(),
            exec_id,
        };
        guard.pid = tasks
            .start(start)
            .await
            .map_err(exec_failure)?
            .into_inner()
            .pid;
        let stdin = OptionFuture::from(stdin.map(|stdin| stdin.until_read(START_TIMEOUT)))
            .await
            .transpose()?;
        Ok((
            guard,
            Pipes {
                stdin,
                stdout,
                stderr,
            },
        ))
    }

    async fn process_of(&self, id: &str) -> Result<Process, Error> {
        let request = GetContainerRequest { id: id.to_string() };
        let response = self.inner.containerd.containers().get(request).await;
        let container = response
            .map_err(failed("reading container"))?
            .into_inner()
            .container
            .unwrap_or_default();
        let spec = container.spec.unwrap_or_default();
        let spec: Spec = serde_json::from_slice(&spec.value)
            .map_err(|error| Error::InvalidSpec(format!("specification of {id}: {error}")))?;
        spec.process()
            .clone()
            .ok_or_else(|| Error::InvalidSpec(format!("{id} has no process")))
    }

    /// Output from now on, and if asked for, stdin of a container that has one.
    #[keelson_process::boxed]
    pub async fn attach(&self, container_id: &str, with_stdin: bool) -> Result<Session, Error> {
        let row = self.inner.table.require(container_id)?;
        if !row.container.is_running() {
            return Err(Error::NotRunning(container_id.to_string()));
        }
        let resizer = Resizer {
            runtime: self.clone(),
            container_id: container_id.to_string(),
            exec_id: String::new(),
            tty: row.container.tty,
        };
        let with_stdin = with_stdin && row.container.stdin;
        let stdin = match with_stdin {
            true => {
                let path = logs::directory(&self.inner.options, container_id).join("stdin");
                // The shim began to open its end before it started the container, and may have
                // closed it again.
                let pipe = pipe::OpenOptions::new().read_write(true).open_sender(&path);
                let pipe = pipe.map_err(Error::io("opening", &path))?;
                let close = row.record.stdin_once.then(|| resizer.clone());
                Some(Box::new(Stdin { pipe, close }) as Box<dyn AsyncWrite + Send + Unpin>)
            }
            false => None,
        };
        let (sender, output) = mpsc::channel(BACKLOG);
        let follower = super::follow::Follower::at_end(&row.container.log_path)?;
        // The table hears of an end late. After an error kubectl prints the log, after an empty
        // success nothing.
        if std::fs::read_link(format!("/proc/{}/root", row.container.pid))
            .is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
        {
            return Err(Error::NotRunning(container_id.to_string()));
        }
        let mut events = self.events();
        let (runtime, id) = (self.clone(), container_id.to_string());
        let ended = async move {
            while runtime
                .inner
                .table
                .row(&id)
                .is_some_and(|row| row.container.is_running())
            {
                if events.recv().await.is_none() {
                    return;
                }
            }
        };
        keelson_process::spawn(follower.forward(sender, ended));
        let end = End::Attach {
            runtime: self.clone(),
            container_id: container_id.to_string(),
        };
        // As containerd has it: with `stdinOnce` and no terminal, the container reads the end and
        // says what it makes of it.
        let ends_with_input = with_stdin && (row.container.tty || !row.record.stdin_once);
        Ok(Session {
            stdin,
            output,
            ends_with_input,
            control: Control { resizer, end },
        })
    }
}

/// The container's own process, running something else.
fn exec_process(mut process: Process, spec: &ExecSpec) -> Process {
    process
        .set_args(Some(spec.command.clone()))
        .set_terminal(Some(spec.tty));
    if spec.tty {
        let mut environment = process.env().clone().unwrap_or_default();
        if !environment
            .iter()
            .any(|variable| variable.starts_with("TERM="))
        {
            environment.push("TERM=xterm".into());
        }
        process.set_env(Some(environment));
    }
    process
}

/// What runc says of a command that it cannot run, in upstream's frame.
fn exec_failure(status: tonic::Status) -> Error {
    if is_inconclusive(&status) {
        return failed("starting command")(status);
    }
    Error::Oci(format!("failed to exec in container: {}", status.message()))
}
