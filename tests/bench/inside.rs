//! Work in the network of a node or of a pod.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::thread;

use keelson_harness::Result;
use nix::sched::{CloneFlags, setns};

/// Runs the work on a thread of its own inside a network namespace. What it opens stays there.
pub fn inside<T: Send>(network: &Path, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let whole = || {
        let file =
            File::open(network).map_err(|error| format!("open {}: {error}", network.display()))?;
        setns(file, CloneFlags::CLONE_NEWNET)?;
        work()
    };
    thread::scope(|scope| {
        scope
            .spawn(whole)
            .join()
            .map_err(|_| "a measuring thread panicked")?
    })
}

/// The network of a pod, found by a process of its containers.
pub fn of_pod(uid: &str) -> Result<PathBuf> {
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let groups = std::fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        if groups.contains(uid) {
            return Ok(entry.path().join("ns/net"));
        }
    }
    Err(format!("no process of pod {uid} runs").into())
}
