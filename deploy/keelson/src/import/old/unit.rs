//! The systemd unit of the old cluster, and the processes that it runs.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use keelson_machine::files;
use keelson_terminal::{Error, Result, retry};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const DIRECTORIES: [&str; 4] = [
    "etc/systemd/system",
    "run/systemd/system",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
];
/// The names of the processes that are a kubelet or have one built in.
const KUBELETS: [&str; 4] = ["k3s", "k3s-agent", "k3s-server", "kubelet"];
const END_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(100);

/// Returns the unit that starts k3s. Its installer and its Ansible roles allow any name, and may
/// have left an earlier unit beside the one that runs.
pub fn of_k3s(root: &Path) -> Option<String> {
    let mut found = Vec::new();
    for directory in DIRECTORIES.map(|directory| root.join(directory)) {
        let mut names = files::names(&directory);
        names.retain(|name| name.ends_with(".service"));
        names.retain(|name| files::text(&directory.join(name)).is_ok_and(|it| starts_k3s(&it)));
        found.extend(names);
    }
    let running = found
        .iter()
        .position(|unit| found.len() > 1 && is_running(unit));
    found.into_iter().nth(running.unwrap_or(0))
}

fn starts_k3s(unit: &str) -> bool {
    let unit = unit.replace("\\\n", " ");
    let mut commands = unit
        .lines()
        .filter_map(|line| line.trim().strip_prefix("ExecStart="));
    commands.any(|command| {
        let words = command.split_whitespace();
        let words = Vec::from_iter(words.map(|word| word.trim_matches(['\'', '"'])));
        // Other units run such commands as `k3s etcd-snapshot` and `k3s kubectl`.
        words.iter().any(|word| Path::new(word).ends_with("k3s"))
            && words.iter().any(|word| ["server", "agent"].contains(word))
    })
}

/// Returns true also while the unit starts, as a server without its quorum does for ever.
pub fn is_running(unit: &str) -> bool {
    let state = Command::new("systemctl").args(["is-active", unit]).output();
    state.is_ok_and(|it| it.stdout.starts_with(b"activ") || it.stdout.starts_with(b"deactiv"))
}

/// Returns the machine's own kubelets. Those of clusters in containers have another network.
pub fn kubelets() -> Vec<i32> {
    let network = |pid: &str| std::fs::read_link(format!("/proc/{pid}/ns/net")).ok();
    let is_kubelet = |pid: &String| {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        KUBELETS.contains(&name.trim()) && network(pid) == network("self")
    };
    let pids = files::names(Path::new("/proc"))
        .into_iter()
        .filter(is_kubelet);
    pids.filter_map(|pid| pid.parse().ok()).collect()
}

pub fn signal_kubelets(signal: Signal) {
    for pid in kubelets() {
        // It may have ended meanwhile.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

pub async fn require_gone() -> Result<()> {
    let are_gone = async || match &kubelets()[..] {
        [] => Ok(()),
        left => Err(Error::new(format!(
            "the old cluster's processes {left:?} run on without its unit"
        ))
        .hint("end them and whatever starts them, and type the command again")),
    };
    retry(END_TIMEOUT, POLL, are_gone).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_known_by_its_command() {
        for (command, expected) in [
            ("/usr/local/bin/k3s \\\n    server \\\n '--debug'", true),
            ("/nix/store/x/bin/k3s agent --server https://a", true),
            ("/usr/local/bin/k3s etcd-snapshot save", false),
            ("/usr/bin/k3s-exporter server", false),
        ] {
            let unit = format!("[Service]\nExecStart={command}\n");
            assert_eq!(starts_k3s(&unit), expected, "{command}");
        }
    }
}
