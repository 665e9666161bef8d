//! What the kernel shows of a process, also while its shim or containerd says nothing.

use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use nix::errno::Errno;
use nix::libc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A field of proc_pid_stat(5), by its number there.
fn stat_field(pid: u32, number: usize) -> Option<String> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the name, which may hold anything, spaces and parentheses too.
    String::from_utf8_lossy(&stat)
        .rsplit_once(')')?
        .1
        .split_whitespace()
        .nth(number - 3)
        .map(str::to_owned)
}

/// A process that has ended stays a zombie for as long as its shim hangs.
pub fn is_running(pid: u32) -> bool {
    stat_field(pid, 3).is_some_and(|state| state != "Z" && state != "X")
}

pub fn name(pid: u32) -> Option<String> {
    fs::read(format!("/proc/{pid}/comm"))
        .ok()
        .map(|name| String::from_utf8_lossy(&name).trim_end().to_owned())
}

pub fn parent(pid: u32) -> Option<u32> {
    stat_field(pid, 4)?.parse().ok()
}

pub fn started_at(pid: u32) -> Option<SystemTime> {
    let ticks: u64 = stat_field(pid, 22)?.parse().ok()?;
    let system = fs::read_to_string("/proc/stat").ok()?;
    let boot: u64 = system
        .lines()
        .find_map(|line| line.strip_prefix("btime ")?.trim().parse().ok())?;
    let per_second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK)
        .ok()??
        .max(1) as u64;
    let since_boot = Duration::from_millis(ticks * 1000 / per_second);
    Some(SystemTime::UNIX_EPOCH + Duration::from_secs(boot) + since_boot)
}

/// A descriptor that is readable once the process has ended, reaped or not. Fails before Linux 5.3.
pub fn pidfd(pid: u32) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: the call takes two integers.
    let descriptor =
        Errno::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })? as RawFd;
    // SAFETY: the descriptor is new, and stays open for as long as the AsyncFd owns it.
    Ok(unsafe {
        AsyncFd::register_with_interest(OwnedFd::from_raw_fd(descriptor), Interest::READABLE)
    }?)
}

/// Returns when the process has ended.
pub async fn ended(pid: u32) -> io::Result<()> {
    match pidfd(pid) {
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Ok(()),
        process => process?.readable().await.map(drop),
    }
}

/// Returns whether the signal was sent. It is a number because nix has no real-time signals.
pub fn signal(pid: u32, signal: i32) -> bool {
    // A cgroup lists a process of another PID namespace as 0, which kill(2) would take for the
    // agent's process group.
    // SAFETY: the call takes two integers.
    i32::try_from(pid).is_ok_and(|pid| pid > 0 && unsafe { libc::kill(pid, signal) } == 0)
}

/// The processes of the shim that containerd started for a task. Blocks.
pub fn shims_of(task_id: &str) -> io::Result<Vec<u32>> {
    let argument = format!("\0-id\0{task_id}\0");
    let is_shim = |pid: &u32| {
        let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        // The name comes first: to read a command line waits for a process that hangs in a page
        // fault.
        read("comm").starts_with("containerd-shim") && read("cmdline").contains(&argument)
    };
    let pids = fs::read_dir("/proc")?
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(pids.filter(is_shim).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_start_is_a_moment_ago() {
        let started = started_at(std::process::id()).expect("from /proc");
        let age = SystemTime::now()
            .duration_since(started)
            .unwrap_or_default();
        assert!(age < Duration::from_secs(3600), "{age:?}");
    }

    #[tokio::test]
    async fn a_process_has_ended_before_it_is_reaped() -> io::Result<()> {
        let mut child = std::process::Command::new("sleep").arg("1000").spawn()?;
        assert!(is_running(child.id()));
        assert!(signal(child.id(), libc::SIGKILL));
        ended(child.id()).await?;
        assert!(!is_running(child.id()));
        child.wait()?;
        ended(child.id()).await
    }
}
