//! How the supervisor itself is started and ended: in the package's systemd unit where there is one, else in the background.

use std::fs::{File, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, setsid};

use super::{NAME, Record};
use crate::error::{Error, Result};
use crate::files;
use crate::layout::Layout;

const PACKAGED: &str = "/usr/lib/keelson";
/// Set for what the unit runs.
pub const IN_UNIT: &str = "KEELSON_IN_UNIT";
const TIMEOUT: Duration = Duration::from_secs(15);
/// As long as systemd waits for a unit. The start is slow on a machine that is busy with its own boot.
const START_TIMEOUT: Duration = Duration::from_secs(90);
const PAUSE: Duration = Duration::from_millis(10);

pub(super) fn lock(layout: &Layout) -> Result<Option<Flock<File>>> {
    let path = layout.supervisor_lock();
    let file =
        OpenOptions::new().create(true).append(true).open(&path).map_err(|error| Error::file("open", &path, error))?;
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

fn this_program() -> Result<PathBuf> {
    std::env::current_exe().map_err(|error| Error::tried("find the keelson binary", error))
}

/// Starts the supervisor, unless one runs; one that runs takes up the plan anew.
pub fn start(layout: &Layout) -> Result<()> {
    if is_running(layout) {
        tell(layout, Signal::SIGHUP);
        return Ok(());
    }
    let program = this_program()?;
    // Below the state lie the package's earlier programs.
    let is_packaged =
        Path::new(PACKAGED).exists() && (program.starts_with(PACKAGED) || program.starts_with(layout.state()));
    let has_unit = is_packaged && layout.root() == Path::new("/") && Path::new("/run/systemd/system").exists();
    if !has_unit || std::env::var_os(IN_UNIT).is_some() {
        return spawn(layout, &program);
    }
    // Again and again: systemd may not have seen yet that the last supervisor has ended.
    let start = || {
        let _ = Command::new("systemctl").args(["start", "--no-block", "keelson.service"]).output();
        std::thread::sleep(PAUSE * 50);
    };
    appeared(layout, start).map(drop).map_err(|error| error.hint("see `systemctl status keelson`"))
}

fn spawn(layout: &Layout, program: &Path) -> Result<()> {
    let log_path = layout.log(NAME);
    let failed = |error| Error::file("open", &log_path, error);
    let log = OpenOptions::new().create(true).append(true).open(&log_path).map_err(failed)?;
    let errors = log.try_clone().map_err(failed)?;
    let mut command = Command::new(program);
    command.arg("supervise").arg("--root").arg(layout.root()).stdin(Stdio::null()).stdout(log).stderr(errors);
    command.current_dir("/").env_remove(crate::config::STORED_SETTINGS);
    // SAFETY: setsid is one system call without arguments.
    unsafe {
        command.pre_exec(|| Ok(setsid().map(drop)?));
    }
    command.spawn().map(drop).map_err(|error| Error::file("start", program, error))
}

fn appeared(layout: &Layout, meanwhile: impl Fn()) -> Result<Record> {
    let started = Instant::now();
    loop {
        match Record::of_running(layout, NAME) {
            Some(record) => return Ok(record),
            None if started.elapsed() > START_TIMEOUT => return Err(Error::new("the supervisor did not start")),
            None => meanwhile(),
        }
    }
}

/// What the unit runs; `keelson` is another version's, if that is to run. Succeeds if it leaves a supervisor behind, even if the
/// cluster is not well yet: other servers may come much later.
pub fn boot(layout: &Layout, keelson: Option<PathBuf>) -> Result<()> {
    let program = keelson.map_or_else(this_program, Ok)?;
    let is_free =
        File::open(layout.configuration()).is_ok_and(|it| Flock::lock(it, FlockArg::LockExclusiveNonblock).is_ok());
    if is_free {
        let mut up = Command::new(&program);
        up.args(["up", "--root"]).arg(layout.root()).env(IN_UNIT, "1");
        let failed = |error| Error::file("run", &program, error);
        // A mistake in the configuration file must not keep the machine's pods from starting.
        if !up.status().map_err(failed)?.success() && !is_running(layout) {
            crate::duplicate::refuse(layout)?;
            up.env(crate::config::STORED_SETTINGS, "1").status().map_err(failed)?;
        }
    } else {
        // An `up` or a `join` has prepared everything and waits for the supervisor.
        spawn(layout, &program)?;
    }
    let record = appeared(layout, || std::thread::sleep(PAUSE))?;
    files::write_volatile(&layout.runtime().join("supervisor.pid"), record.pid.to_string().as_bytes(), 0o644)
}

/// Ends the supervisor without its processes, and waits until its lock is free: a process that it was just starting holds it too,
/// until it runs its own program and can be found by it.
pub async fn end(layout: &Layout) {
    let started = Instant::now();
    while is_running(layout) && started.elapsed() < TIMEOUT {
        // Either ends it at once. By the first the unit knows that this is wanted; the second also ends one that is stopped.
        tell(layout, if started.elapsed() < TIMEOUT / 5 { Signal::SIGUSR1 } else { Signal::SIGKILL });
        tokio::time::sleep(PAUSE).await;
    }
}

/// Whether a supervisor runs that is not of this program.
pub fn is_outdated(layout: &Layout) -> bool {
    Record::of_running(layout, NAME).is_some_and(|record| !record.runs(Path::new("/proc/self/exe")))
}
