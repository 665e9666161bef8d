//! The systemd unit, `keelson.service`: whether it applies, and what systemd is doing with it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use keelson_terminal::{Error, Result, retry};
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::Layout;
use crate::{files, host};

const NAME: &str = "keelson.service";
/// Where the package has the binaries, and where `deploy/up --install-unit` puts them.
const INSTALLED: [&str; 2] = ["/usr/lib/keelson", "/usr/local/lib/keelson"];
/// systemd does not respond while it executes itself again, as it does after an update of the C
/// library.
const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// What somebody has asked systemd to do with the unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// Also for a shutdown.
    Stop,
    Restart,
}

/// Whether this binary runs this cluster in the unit.
pub fn applies(layout: &Layout) -> bool {
    let Ok(binary) = host::this_binary() else {
        return false;
    };
    // Below the state lie the binaries from before an upgrade.
    let is_installed = |directory| {
        Path::new(directory).exists()
            && (binary.starts_with(directory) || binary.starts_with(layout.state()))
    };
    layout.root() == Path::new("/")
        && INSTALLED.into_iter().any(is_installed)
        && Path::new("/run/systemd/system").exists()
}

fn systemctl(arguments: &[&str]) -> Result<String> {
    let failed = |error: &dyn std::fmt::Display| {
        Error::tried(format!("run systemctl {}", arguments.join(" ")), error)
    };
    let output = Command::new("systemctl")
        .args(arguments)
        .output()
        .map_err(|error| failed(&error))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(failed(&String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// Does not wait.
pub(super) fn start() -> Result<()> {
    systemctl(&["start", "--no-block", NAME]).map(drop)
}

pub fn starts_at_boot(layout: &Layout) -> bool {
    applies(layout) && systemctl(&["is-enabled", NAME]).is_ok()
}

/// Returns as soon as systemd has begun.
pub fn reboot() -> Result<()> {
    systemctl(&["reboot", "--no-block"]).map(drop)
}

/// None if the supervisor has ended for another reason: a crash, `keelson upgrade` or
/// `keelson down`.
pub async fn job() -> Result<Option<Job>> {
    let listed = retry(TIMEOUT, POLL, async || {
        systemctl(&["list-jobs", "--no-legend", "--full", NAME])
    })
    .await?;
    Ok(job_in(&listed))
}

/// A line has the job's number, unit, type and state.
fn job_in(listed: &str) -> Option<Job> {
    match listed
        .split_whitespace()
        .skip_while(|word| *word != NAME)
        .nth(1)?
    {
        "stop" => Some(Job::Stop),
        "restart" | "try-restart" => Some(Job::Restart),
        _ => None,
    }
}

pub fn is_shutting_down() -> bool {
    systemctl(&["show", "--value", "--property=SystemState"])
        .is_ok_and(|state| state.trim() == "stopping")
}

/// Locked while `keelson down` stops the unit.
fn cancellation(layout: &Layout) -> PathBuf {
    layout.runtime().join("cancellation")
}

/// For `keelson down`: a start of the unit that is under way would start everything again.
pub fn cancel_start(layout: &Layout) -> Result<()> {
    let state = || systemctl(&["show", "--value", "--property=ActiveState", NAME]);
    if !applies(layout) || !state().is_ok_and(|state| state.trim() == "activating") {
        return Ok(());
    }
    let _cancelling = files::lock(&cancellation(layout))?;
    systemctl(&["stop", NAME]).map(drop)
}

/// Whether the stop is that of [`cancel_start`], whose caller ends the pods itself, with its own
/// grace period.
pub fn is_cancelled(layout: &Layout) -> bool {
    File::open(cancellation(layout))
        .is_ok_and(|lock| Flock::lock(lock, FlockArg::LockExclusiveNonblock).is_err())
}

/// Kills what systemd leaves of a start that it cuts short: the `keelson up`, and a supervisor that
/// may not have its lock yet.
pub async fn end_start() -> Result<()> {
    let killed = async || {
        let pids = files::names(Path::new("/proc"))
            .into_iter()
            .filter_map(|name| name.parse().ok());
        let left: Vec<i32> = pids.filter(|pid| is_part_of_a_start(*pid)).collect();
        for pid in &left {
            let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL);
        }
        if left.is_empty() {
            Ok(())
        } else {
            Err(Error::new(format!(
                "the processes {left:?} of {NAME} do not end"
            )))
        }
    };
    retry(TIMEOUT, POLL, killed).await
}

fn is_part_of_a_start(pid: i32) -> bool {
    let read =
        |name: &str| std::fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let command = read("cmdline");
    let mut words = command.split('\0');
    words
        .next()
        .is_some_and(|binary| Path::new(binary).ends_with("keelson"))
        && matches!(words.next(), Some("up" | "supervise"))
        && read("cgroup")
            .lines()
            .any(|group| group.ends_with(&format!("/{NAME}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_is_told_from_a_restart() {
        for (listed, job) in [
            ("412 keelson.service stop running\n", Some(Job::Stop)),
            ("  9 keelson.service restart running\n", Some(Job::Restart)),
            ("9 keelson.service start waiting\n", None),
            ("7 other.service stop running\n", None),
            ("", None),
        ] {
            assert_eq!(job_in(listed), job, "{listed}");
        }
    }
}
