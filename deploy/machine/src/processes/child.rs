//! One running process: started here, or found again.

use std::fmt;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use keelson_process::SocketStore;
use keelson_terminal::{Error, Result};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, umask};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, sethostname, setsid};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::record::start_time;
use super::{Presence, Record, supervisor};
use crate::cluster::{Cluster, Layout, namespace_file};
use crate::files;
use crate::plan::ProcessSpec;

const DUMP_TIMEOUT: Duration = Duration::from_secs(1);

/// How a process has ended.
#[derive(Clone, Copy)]
pub enum End {
    Exited(i32),
    Killed(Signal),
    /// The kernel tells only the parent.
    Unknown,
}

impl End {
    /// Returns true if the process has ended as it does when it is asked to.
    pub fn is_orderly(self) -> bool {
        matches!(self, End::Exited(0) | End::Killed(Signal::SIGTERM))
    }
}

impl fmt::Display for End {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            End::Exited(code) => write!(formatter, "exited with code {code}"),
            End::Killed(signal) => write!(formatter, "was killed by {signal}"),
            End::Unknown => formatter.write_str("ended"),
        }
    }
}

pub struct Child {
    pid: Pid,
    descriptor: AsyncFd<OwnedFd>,
}

impl Child {
    /// Starts a process in a session of its own, with its output appended to its log, and records
    /// it.
    pub fn start(
        layout: &Layout,
        spec: &ProcessSpec,
        restarts: u32,
        sockets: Option<&SocketStore>,
    ) -> Result<Self> {
        let (log, errors) = supervisor::open_log(layout, &spec.name)?;
        let namespace = match &spec.namespace {
            Some(name) => {
                let path = namespace_file(name);
                let file = std::fs::File::open(&path)
                    .map_err(|error| Error::file("open", &path, error))?;
                Some((file, Cluster::node_of_namespace(name).to_owned()))
            }
            None => None,
        };
        let mut command = Command::new(&spec.binary);
        let sockets = sockets
            .map(|store| store.as_fd().try_clone_to_owned())
            .transpose();
        let sockets = sockets.map_err(|error| Error::file("start", &spec.binary, error))?;
        command
            .args(&spec.arguments)
            .stdin(sockets.map_or_else(Stdio::null, Stdio::from))
            .stdout(log)
            .stderr(errors);
        let actors = layout.actors(&spec.name);
        files::remove(&actors)?;
        command.env(keelson_process::supervision::ACTORS_FILE, actors);
        command.env(
            keelson_process::liveness::SOCKET,
            layout.liveness_socket(&spec.name),
        );
        for (name, value) in &spec.inputs.environment {
            // Proxy variables have two spellings, and the shell that started the supervisor may
            // have had the other one.
            command.env(name, value).env(name.to_lowercase(), value);
        }
        let starts_containers = spec.is("containerd");
        // SAFETY: between fork and exec the closure makes only system calls and touches no memory
        // that other threads may have left in an odd state.
        unsafe {
            command.pre_exec(move || {
                setsid()?;
                // What the components create for containers is read by any user.
                umask(Mode::from_bits_truncate(0o022));
                if starts_containers {
                    allow_all_cpus();
                }
                if let Some((namespace, node)) = &namespace {
                    setns(namespace.as_fd(), CloneFlags::CLONE_NEWNET)?;
                    // Pods with `hostNetwork` have their node's hostname.
                    unshare(CloneFlags::CLONE_NEWUTS)?;
                    sethostname(node)?;
                }
                Ok(())
            });
        }
        let mut record = Record {
            revision: spec.inputs.revision(),
            ..Record::of_a_start(command_of(spec), restarts)
        };
        record.save(layout, &spec.name)?;
        let child = command
            .spawn()
            .map_err(|error| Error::file("start", &spec.binary, error))?;
        record.pid = i32::try_from(child.id()).expect("the kernel's pids are positive");
        let saved = start_time(record.pid)
            .map_err(|error| Error::tried("read its start time", error))
            .and_then(|time| {
                // Gone already: then no record is right, and the pidfd tells of the end.
                record.start_time = time.unwrap_or(0);
                record.save(layout, &spec.name)
            });
        // It runs, and must not be started twice: the first record finds it, too.
        if let Err(error) = saved {
            tracing::warn!(process = spec.name, %error, "its pid is not written down");
        }
        Self::open(record.pid)
    }

    /// Takes up a process that runs from before.
    pub fn adopt(layout: &Layout, spec: &ProcessSpec) -> Presence<(Self, Record)> {
        match Record::find(layout, &spec.name) {
            Presence::Running(record) => Self::open(record.pid)
                .map_or_else(Presence::Unknown, |child| {
                    Presence::Running((child, record))
                }),
            Presence::Gone => Presence::Gone,
            Presence::Unknown(error) => Presence::Unknown(error),
        }
    }

    pub fn pid(&self) -> i32 {
        self.pid.as_raw()
    }

    /// Whether it may run on. One of another binary is left to `up`, which replaces those one after
    /// the other.
    pub fn fits(record: &Record, spec: &ProcessSpec) -> bool {
        let is_as_planned = record.command.get(1..) == Some(&spec.arguments[..])
            && record.revision == spec.inputs.revision();
        is_as_planned || !record.runs(&spec.binary)
    }

    fn open(pid: i32) -> Result<Self> {
        // SAFETY: pidfd_open takes two integers and returns a new descriptor or an error.
        let descriptor = unsafe { nix::libc::syscall(nix::libc::SYS_pidfd_open, pid, 0) };
        let descriptor = i32::try_from(descriptor).unwrap_or(-1);
        if descriptor < 0 {
            return Err(Error::tried(
                format!("watch process {pid}"),
                std::io::Error::last_os_error(),
            ));
        }
        // SAFETY: the descriptor was made one line above and belongs to nobody else.
        let descriptor = unsafe { OwnedFd::from_raw_fd(descriptor) };
        // SAFETY: the descriptor is owned by the AsyncFd from here on and stays open as long as it.
        let descriptor = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }
            .map_err(std::io::Error::from)
            .map_err(|error| Error::tried(format!("watch process {pid}"), error))?;
        Ok(Self {
            pid: Pid::from_raw(pid),
            descriptor,
        })
    }

    /// The store that an earlier supervisor has given it as standard input.
    pub fn socket_store(&self) -> Option<SocketStore> {
        // SAFETY: pidfd_getfd takes three integers and returns a new descriptor or an error.
        let copy = unsafe {
            nix::libc::syscall(
                nix::libc::SYS_pidfd_getfd,
                self.descriptor.as_raw_fd(),
                0,
                0,
            )
        };
        let copy = i32::try_from(copy).ok().filter(|copy| *copy >= 0)?;
        // SAFETY: the descriptor was just made and belongs to nobody else.
        SocketStore::from_descriptor(unsafe { OwnedFd::from_raw_fd(copy) })
    }

    pub async fn ended(&self) -> End {
        let _ = self.descriptor.readable().await;
        match waitpid(self.pid, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(_, code)) => End::Exited(code),
            Ok(WaitStatus::Signaled(_, signal, _)) => End::Killed(signal),
            _ => End::Unknown,
        }
    }

    /// Waits for the end of a child, and returns true if it has exited with code 0.
    pub async fn succeeds(&self) -> bool {
        matches!(self.ended().await, End::Exited(0))
    }

    /// Asks the process to end, and kills it if it has not done so in time.
    pub async fn stop(&self, grace: Duration) {
        self.signal(Signal::SIGTERM);
        if tokio::time::timeout(grace, self.ended()).await.is_err() {
            self.kill();
            self.ended().await;
        }
    }

    pub fn kill(&self) {
        self.signal(Signal::SIGKILL);
    }

    /// On SIGQUIT, a program in Go writes what its goroutines wait for into its log, and exits.
    pub async fn dump_goroutines(&self) {
        self.signal(Signal::SIGQUIT);
        let _ = tokio::time::timeout(DUMP_TIMEOUT, self.descriptor.readable()).await;
    }

    /// Sends a signal through the pidfd, because the PID of an adopted process can be reused as
    /// soon as the process has ended.
    fn signal(&self, signal: Signal) {
        let (descriptor, no_info) = (
            self.descriptor.as_raw_fd(),
            std::ptr::null::<nix::libc::siginfo_t>(),
        );
        // SAFETY: the descriptor is open, and the call reads no memory.
        unsafe {
            nix::libc::syscall(
                nix::libc::SYS_pidfd_send_signal,
                descriptor,
                signal as i32,
                no_info,
                0,
            )
        };
    }
}

/// Drops the CPU affinity that the process has inherited, such as from `CPUAffinity=` or
/// `isolcpus`. Its cpuset still applies.
///
/// Since Linux 6.2 a process keeps its affinity when it enters a container's cgroup, and runc
/// resets it only since 1.2.7 and 1.3.1. Containers and their exec sessions would otherwise run on
/// the host's CPUs alone.
fn allow_all_cpus() {
    // The kernel supports at most 8,192 CPUs, and ignores the bits of those that it lacks.
    let all = [u64::MAX; 128];
    // SAFETY: the kernel reads at most the given number of bytes.
    unsafe {
        nix::libc::syscall(
            nix::libc::SYS_sched_setaffinity,
            0,
            size_of_val(&all),
            all.as_ptr(),
        )
    };
}

fn command_of(spec: &ProcessSpec) -> Vec<String> {
    let mut command = vec![spec.binary.display().to_string()];
    command.extend(spec.arguments.iter().cloned());
    command
}
