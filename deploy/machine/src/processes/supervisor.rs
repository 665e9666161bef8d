//! How the supervisor itself is started and ended: in the systemd unit where there is one, else in
//! the background.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use keelson_terminal::{Error, Result};
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, setsid};

use super::{Record, unit};
use crate::cluster::Layout;
use crate::host;

/// Set for what the unit runs.
pub const IN_UNIT: &str = "KEELSON_IN_UNIT";
const TIMEOUT: Duration = Duration::from_secs(15);
/// As long as systemd waits for a unit. The start is slow on a machine that is busy with its own
/// boot.
const START_TIMEOUT: Duration = Duration::from_secs(90);
pub const PAUSE: Duration = Duration::from_millis(10);
/// The name of the supervisor's own record and log.
pub const NAME: &str = "supervisor";
/// The environment variable that makes `up` keep the stored settings. It is set for an `up` that no
/// user typed, which must not fail because the configuration was edited.
pub const STORED_SETTINGS: &str = "KEELSON_STORED_SETTINGS";
/// systemd's `NOTIFY_SOCKET`, under a name that containerd and runc do not act on when they inherit
/// it.
pub const NOTIFY_SOCKET: &str = "KEELSON_NOTIFY_SOCKET";

/// For a `keelson`, of any release, that is or starts a supervisor.
pub fn command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    command
        .envs(std::env::var_os("NOTIFY_SOCKET").map(|socket| (NOTIFY_SOCKET, socket)))
        .env_remove("NOTIFY_SOCKET");
    command
}

pub fn lock(layout: &Layout) -> Result<Option<Flock<File>>> {
    let path = layout.supervisor_lock();
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .map_err(|error| Error::file("open", &path, error))?;
    Ok(Flock::lock(file, FlockArg::LockExclusiveNonblock).ok())
}

/// Whether a supervisor runs for the cluster.
pub fn is_running(layout: &Layout) -> bool {
    layout.supervisor_lock().exists() && lock(layout).is_ok_and(|lock| lock.is_none())
}

fn tell(layout: &Layout, signal: Signal) {
    if let Some(record) = Record::of_running(layout, NAME) {
        let _ = kill(Pid::from_raw(record.pid), signal);
    }
}

/// Starts the supervisor, unless one runs; one that runs takes up the plan anew.
pub fn start(layout: &Layout) -> Result<()> {
    if is_running(layout) {
        tell(layout, Signal::SIGHUP);
        return Ok(());
    }
    if !unit::applies(layout) || std::env::var_os(IN_UNIT).is_some() {
        return spawn(layout, &host::this_binary()?);
    }
    // Again and again: systemd may not have seen yet that the last supervisor has ended.
    let start = || {
        let _ = unit::start();
        std::thread::sleep(PAUSE * 50);
    };
    appeared(layout, start)
        .map(drop)
        .map_err(|error| error.hint("see `systemctl status keelson`"))
}

pub fn spawn(layout: &Layout, binary: &Path) -> Result<()> {
    let (log, errors) = open_log(layout, NAME)?;
    let mut command = command(binary);
    command
        .arg("supervise")
        .arg("--root")
        .arg(layout.root())
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors);
    command.current_dir("/").env_remove(STORED_SETTINGS);
    // SAFETY: setsid is one system call without arguments.
    unsafe {
        command.pre_exec(|| Ok(setsid().map(drop)?));
    }
    command
        .spawn()
        .map(drop)
        .map_err(|error| Error::file("start", binary, error))
}

pub fn appeared(layout: &Layout, meanwhile: impl Fn()) -> Result<Record> {
    let started = Instant::now();
    loop {
        match Record::of_running(layout, NAME) {
            Some(record) => return Ok(record),
            None if started.elapsed() > START_TIMEOUT => {
                return Err(Error::new("the supervisor did not start"));
            }
            None => meanwhile(),
        }
    }
}

/// Ends the supervisor without its processes, and waits until its lock is free: a process that it
/// was just starting holds it too, until it runs its own binary and can be found by it.
pub async fn end(layout: &Layout) {
    let started = Instant::now();
    while is_running(layout) && started.elapsed() < TIMEOUT {
        // Either ends it at once. By the first the unit knows that this is wanted; the second also
        // ends one that is stopped.
        tell(
            layout,
            if started.elapsed() < TIMEOUT / 5 {
                Signal::SIGUSR1
            } else {
                Signal::SIGKILL
            },
        );
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether a supervisor runs that is not of this binary.
pub fn is_outdated(layout: &Layout) -> bool {
    Record::of_running(layout, NAME).is_some_and(|record| !record.runs(Path::new("/proc/self/exe")))
}

/// For the standard output and the standard error of a process.
pub fn open_log(layout: &Layout, process: &str) -> Result<(File, File)> {
    let path = layout.log(process);
    let opened = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(&path);
    opened
        .and_then(|log| Ok((log.try_clone()?, log)))
        .map_err(|error| Error::file("open", &path, error))
}
