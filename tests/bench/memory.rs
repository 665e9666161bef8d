//! What the cluster's processes take. Memory is resident set size.

use std::time::Duration;

use keelson_harness::{Cluster, Result};

/// The sum over the processes whose names start with a prefix, in MB of 2^20 bytes.
pub fn megabytes(cluster: &Cluster, prefixes: &[&str]) -> Result<f64> {
    let mut kilobytes = 0;
    for process in cluster.processes()? {
        if prefixes.iter().any(|prefix| process.starts_with(prefix)) {
            kilobytes += resident(cluster.pid_of(&process)?)?;
        }
    }
    Ok(kilobytes as f64 / 1024.0)
}

/// Returns the resident memory of a process, in kB.
pub fn resident(pid: i32) -> Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = text
        .lines()
        .find(|line| line.starts_with("VmRSS:"))
        .ok_or("a process has a VmRSS line")?;
    Ok(line
        .split_whitespace()
        .nth(1)
        .ok_or("VmRSS has a value")?
        .parse()?)
}

/// Returns the CPU time of all current threads of the first process whose name starts with
/// `prefix`.
pub fn cpu_time(cluster: &Cluster, prefix: &str) -> Result<Duration> {
    let process = cluster
        .processes()?
        .into_iter()
        .find(|process| process.starts_with(prefix));
    let pid = cluster.pid_of(&process.ok_or_else(|| format!("no {prefix} runs"))?)?;
    let mut nanoseconds = 0;
    for thread in std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
        let text = std::fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
        nanoseconds += text
            .split(' ')
            .next()
            .and_then(|time| time.parse::<u64>().ok())
            .unwrap_or_default();
    }
    Ok(Duration::from_nanos(nanoseconds))
}
