//! Ends a node's containers by their cgroups, without its agent and without containerd if need be.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::{Cluster, Layout};

/// With their shims. `grace` is in seconds.
pub async fn end_all(layout: &Layout, cluster: &Cluster, node: &str, grace: u32) {
    let group = cluster.cgroup_root(node);
    for (signal, seconds) in [(Signal::SIGTERM, grace), (Signal::SIGKILL, 5)] {
        signal_all(&group, signal);
        let _ = tokio::time::timeout(Duration::from_secs(seconds.into()), until_empty(&group)).await;
    }
    forget_tasks(&layout.containerd_socket(node));
    end_shims(&layout.containerd_socket(node));
}

async fn until_empty(group: &str) {
    while !processes_in(group).is_empty() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn signal_all(group: &str, signal: Signal) {
    for pid in processes_in(group) {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Every process in a cgroup and those below it, in whichever hierarchy of v1 or v2 knows it.
pub fn processes_in(group: &str) -> Vec<i32> {
    let mut pids = Vec::new();
    for directory in group_directories(group) {
        visit(&directory, &mut |directory| {
            let text = std::fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
            pids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()));
        });
    }
    pids.sort_unstable();
    pids.dedup();
    pids
}

/// The directories of a cgroup in all hierarchies.
fn group_directories(group: &str) -> Vec<PathBuf> {
    let top = Path::new("/sys/fs/cgroup");
    let relative = group.trim_start_matches('/');
    let mut hierarchies = vec![top.to_owned()];
    hierarchies.extend(std::fs::read_dir(top).into_iter().flatten().flatten().map(|entry| entry.path()));
    let directories = hierarchies.into_iter().map(|hierarchy| hierarchy.join(relative));
    directories.filter(|directory| directory.join("cgroup.procs").exists()).collect()
}

/// Calls for each directory below one, the deepest first.
fn visit(directory: &Path, action: &mut impl FnMut(&Path)) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            visit(&entry.path(), action);
        }
    }
    action(directory);
}

/// Tells containerd to drop the tasks that ended, so that their shims end.
fn forget_tasks(socket: &Path) {
    // `ctr` would wait ten seconds for it.
    if std::os::unix::net::UnixStream::connect(socket).is_err() {
        return;
    }
    let ctr = |arguments: &[&str]| {
        let mut command = Command::new("ctr");
        command.arg("--address").arg(socket).args(["--namespace", "k8s.io"]).args(arguments);
        command.stderr(Stdio::null()).output()
    };
    let Ok(listed) = ctr(&["tasks", "list", "--quiet"]) else { return };
    for task in String::from_utf8_lossy(&listed.stdout).lines() {
        let _ = ctr(&["tasks", "delete", "--force", task]);
    }
}

/// Ends shims that still serve this containerd: those of a containerd that was down.
fn end_shims(socket: &Path) {
    let socket = socket.display().to_string();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else { continue };
        let command = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let mut words = command.split(|byte| *byte == 0).map(String::from_utf8_lossy);
        let is_shim = words.next().is_some_and(|binary| binary.contains("containerd-shim"));
        if is_shim && words.any(|word| word == socket) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

pub fn remove_group(group: &str) {
    for directory in group_directories(group) {
        visit(&directory, &mut |directory| {
            // A group that still has a process stays; the kernel says no.
            let _ = std::fs::remove_dir(directory);
        });
    }
}
