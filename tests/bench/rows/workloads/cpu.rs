//! The CPU time of all processes of the sandbox, by what they are for.
//!
//! A process that has ended counts for the one that waited for it: a CNI plugin for our agent or
//! for upstream's containerd, runc for its shim, and a shim for process 1.

use std::fmt;
use std::path::PathBuf;

use keelson_harness::Result;
use serde::{Deserialize, Serialize};

/// The unit of times in /proc.
const TICKS_A_SECOND: f64 = 100.0;
/// With the names of their processes, which the kernel cuts at 15 letters.
pub const PARTS: [(&str, &[&str]); 3] = [
    (
        "control plane",
        &[
            "keelson",
            "raftstore",
            "apiserver",
            "controllers",
            "scheduler",
            "etcd",
            "kube-apiserver",
            "kube-controller",
            "kube-scheduler",
        ],
    ),
    (
        "agent and proxy",
        &["nodeagent", "nodeproxy", "gateway", "kubelet", "kube-proxy"],
    ),
    ("containerd", &["containerd"]),
];
const REST: &str = "runc, shims and containers";

/// Returns the directories in /proc of all processes but this one.
pub fn other_processes() -> Result<impl Iterator<Item = PathBuf>> {
    let is_other = |name: &str| name.parse().is_ok_and(|pid: u32| pid != std::process::id());
    let entries = std::fs::read_dir("/proc")?.flatten();
    Ok(entries
        .filter(move |entry| is_other(&entry.file_name().to_string_lossy()))
        .map(|entry| entry.path()))
}

/// Seconds of each of [`PARTS`], and of the rest.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Times([f64; PARTS.len() + 1]);

impl Times {
    pub fn now() -> Result<Times> {
        let mut times = Times::default();
        for process in other_processes()? {
            let stat = std::fs::read_to_string(process.join("stat")).ok();
            let Some((name, fields)) = stat
                .as_ref()
                .and_then(|stat| stat.split_once('(')?.1.rsplit_once(") "))
            else {
                continue;
            };
            // utime, stime, cutime and cstime of proc_pid_stat(5).
            let ticks: f64 = fields
                .split(' ')
                .skip(11)
                .take(4)
                .filter_map(|ticks| ticks.parse::<f64>().ok())
                .sum();
            let part = PARTS
                .iter()
                .position(|(_, names)| names.contains(&name))
                .unwrap_or(PARTS.len());
            times.0[part] += ticks / TICKS_A_SECOND;
        }
        Ok(times)
    }

    pub fn since(self, earlier: Times) -> Times {
        Times(std::array::from_fn(|part| self.0[part] - earlier.0[part]))
    }

    pub fn scaled(self, factor: f64) -> Times {
        Times(self.0.map(|time| time * factor))
    }

    pub fn by_part(self) -> impl Iterator<Item = (&'static str, f64)> {
        PARTS
            .into_iter()
            .map(|(name, _)| name)
            .chain([REST])
            .zip(self.0)
    }
}

impl fmt::Display for Times {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total: f64 = self.0.iter().sum();
        let shares: Vec<_> = self
            .by_part()
            .map(|(name, time)| format!("{name} {:.0} %", time / total * 100.0))
            .collect();
        write!(formatter, "{total:.1} s: {}", shares.join(", "))
    }
}
