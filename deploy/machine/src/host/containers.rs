//! Ends a node's containers by their cgroups, without its agent and without containerd if need be.
//!
//! The node's cgroup also has the guard of fast failover. It ends after the pods and by SIGTERM,
//! because only a guard that has seen its pods end disarms the watchdog. A kill would reset the
//! machine.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use futures::StreamExt as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Command;
use tokio::time::timeout;

use super::mounts;
use crate::cluster::{Cluster, Layout};

/// The agent gives this name to the guard's cgroup, below that of the node.
const GUARD: &str = "fencing-guard";
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// A guard that hangs for this long has let the watchdog expire.
const GUARD_TIMEOUT: Duration = Duration::from_secs(10);
/// containerd or a shim may hang. What is not done by then, containerd does when it finds that the
/// shims have been killed.
const FORGET_TIMEOUT: Duration = Duration::from_secs(15);
const PARALLEL_DELETIONS: usize = 8;

/// With their shims. `grace` is in seconds.
pub async fn end_all(layout: &Layout, cluster: &Cluster, node: &str, grace: u32) {
    let (group, socket) = (cluster.cgroup_root(node), layout.containerd_socket(node));
    thaw_all(&group);
    signal_all(&processes_of_pods(&group), Signal::SIGTERM);
    let _ = timeout(
        Duration::from_secs(grace.into()),
        until_none(|| processes_of_pods(&group), &[]),
    )
    .await;
    kill_all(&group).await;
    let _ = timeout(FORGET_TIMEOUT, forget_tasks(&socket)).await;
    end_shims(&socket);
    // A sandbox without a pause container counts as ready for as long as its namespaces are
    // mounted.
    let pins = layout.node_runtime(node).join("namespaces");
    if let Err(error) = mounts::unmount(|table| table.within(&pins).collect()) {
        keelson_terminal::output::warn(format_args!("Pods keep their namespaces: {error}"));
    }
}

/// Kills the pods, and then ends their guard. Returns the processes that stay, because they wait in
/// the kernel.
pub async fn kill_all(group: &str) -> Vec<i32> {
    let (pods, guard) = (|| processes_of_pods(group), || processes_of_guard(group));
    let _ = timeout(KILL_TIMEOUT, until_none(pods, &[Signal::SIGKILL])).await;
    let _ = timeout(
        GUARD_TIMEOUT,
        until_none(guard, &[Signal::SIGTERM, Signal::SIGCONT]),
    )
    .await;
    let left = pods();
    if !left.is_empty() {
        // A guard that waits for one of them stays, and disarms the watchdog if that process ends
        // in time.
        return left;
    }
    let _ = timeout(KILL_TIMEOUT, until_none(guard, &[Signal::SIGKILL])).await;
    guard()
}

/// Waits until `list` finds no process. The signals are sent again and again, since processes may
/// fork meanwhile.
async fn until_none(list: impl Fn() -> Vec<i32>, signals: &[Signal]) {
    loop {
        let pids = list();
        if pids.is_empty() {
            return;
        }
        signals.iter().for_each(|signal| signal_all(&pids, *signal));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn processes_of_guard(group: &str) -> Vec<i32> {
    processes_in(&format!("{group}/{GUARD}"))
}

fn processes_of_pods(group: &str) -> Vec<i32> {
    // The guard is listed second, so that one which has just started is not taken for a pod's
    // process.
    let (mut pids, guard) = (processes_in(group), processes_of_guard(group));
    pids.retain(|pid| !guard.contains(pid));
    pids
}

/// The agent may have ended while a pod was paused for a backup or a snapshot. With cgroup v1, not
/// even SIGKILL ends such a pod.
fn thaw_all(group: &str) {
    for top in group_directories(group) {
        for (file, value) in [("freezer.state", "THAWED"), ("cgroup.freeze", "0")] {
            if top.join(file).exists() {
                visit(&top, &mut |directory| {
                    drop(keelson_files::overwrite(directory.join(file), value))
                });
            }
        }
    }
}

fn signal_all(pids: &[i32], signal: Signal) {
    // A process of another PID namespace is listed as 0, which kill(2) would take for our own
    // process group.
    for pid in pids.iter().copied().filter(|pid| *pid > 0) {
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
    hierarchies.extend(
        std::fs::read_dir(top)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path()),
    );
    let directories = hierarchies
        .into_iter()
        .map(|hierarchy| hierarchy.join(relative));
    directories
        .filter(|directory| directory.join("cgroup.procs").exists())
        .collect()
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
async fn forget_tasks(socket: &Path) {
    // `ctr` would wait ten seconds for it.
    if tokio::net::UnixStream::connect(socket).await.is_err() {
        return;
    }
    let ctr = |arguments: &[&str]| {
        let mut command = Command::new("ctr");
        command
            .arg("--address")
            .arg(socket)
            .args(["--namespace", "k8s.io"])
            .args(arguments);
        command.stdin(Stdio::null()).kill_on_drop(true).output()
    };
    let Ok(listed) = ctr(&["tasks", "list", "--quiet"]).await else {
        return;
    };
    let tasks: Vec<String> = String::from_utf8_lossy(&listed.stdout)
        .lines()
        .map(str::to_owned)
        .collect();
    let deletions = futures::stream::iter(tasks)
        .map(|task: String| ctr(&["tasks", "delete", "--force", &task]));
    deletions.buffer_unordered(PARALLEL_DELETIONS).count().await;
}

/// Ends shims that still serve this containerd: those that hang, and those of a containerd that was
/// down.
pub fn end_shims(socket: &Path) {
    let socket = socket.display().to_string();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<i32>().ok())
        else {
            continue;
        };
        let read = |file| std::fs::read_to_string(entry.path().join(file)).unwrap_or_default();
        // To read the command line of just any process would wait for one that hangs in a page
        // fault on a volume.
        if read("comm").starts_with("containerd-shim")
            && read("cmdline").split('\0').any(|word| word == socket)
        {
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

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, BufReader};

    use super::*;

    #[tokio::test]
    async fn the_guard_ends_after_the_pods_and_is_not_killed() -> std::io::Result<()> {
        let group = format!("/guard-test-{}", std::process::id());
        let version_one = Path::new("/sys/fs/cgroup/pids");
        let top = if version_one.exists() {
            version_one
        } else {
            Path::new("/sys/fs/cgroup")
        }
        .join(&group[1..]);
        let start = async |name: &str, on_sigterm: &str| {
            std::fs::create_dir_all(top.join(name))?;
            let script = format!(
                "trap '{on_sigterm}' TERM; echo 0 >{name}/cgroup.procs; echo ready; read line"
            );
            let mut command = Command::new("sh");
            command
                .args(["-c", &script])
                .current_dir(&top)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped());
            let mut child = command.kill_on_drop(true).spawn()?;
            BufReader::new(child.stdout.take().expect("it is piped"))
                .read_line(&mut String::new())
                .await?;
            std::io::Result::Ok(child)
        };
        let _pod = start("kubepods", "").await?;
        let mut guard = start(GUARD, "read pid <kubepods/cgroup.procs && exit 1; exit 7").await?;
        signal_all(&processes_of_guard(&group), Signal::SIGSTOP);
        let left = kill_all(&group).await;
        remove_group(&group);
        assert_eq!((left, guard.wait().await?.code()), (Vec::new(), Some(7)));
        Ok(())
    }
}
