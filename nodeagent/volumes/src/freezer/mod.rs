//! Pauses what writes to volumes: pods, which cannot notice or prevent it, and the NFS servers of
//! shared volumes.

mod cgroup;
mod nfs;

use std::io;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

const POLL: Duration = Duration::from_millis(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Freezer {
    /// A cgroup's directory, in the freezer's hierarchy or in that of version 2.
    Cgroup(PathBuf),
    /// The network namespace of an NFS server.
    Server { namespace: PathBuf, is_ipv6: bool },
}

impl Freezer {
    fn set(&self, is_frozen: bool) -> io::Result<()> {
        let (outcome, path) = match self {
            Freezer::Cgroup(directory) => (cgroup::set(directory, is_frozen), directory),
            Freezer::Server { namespace, is_ipv6 } => {
                (nfs::set(namespace, *is_ipv6, is_frozen), namespace)
            }
        };
        // A pod or a server may end at any time.
        outcome.or_else(|error| if path.exists() { Err(error) } else { Ok(()) })
    }

    pub fn thaw(&self) -> io::Result<()> {
        self.set(false)
    }

    /// Returns true once the pod or the server can begin no further write.
    fn is_still(&self) -> bool {
        match self {
            Freezer::Cgroup(directory) => {
                cgroup::is_still(directory).unwrap_or_else(|_| !directory.exists())
            }
            Freezer::Server { namespace, is_ipv6 } => {
                nfs::is_still(namespace, *is_ipv6).unwrap_or_else(|_| !namespace.exists())
            }
        }
    }
}

pub(crate) fn require_before(deadline: Instant) -> io::Result<()> {
    if Instant::now() < deadline {
        Ok(())
    } else {
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Runs `work` with all `freezers` frozen from its beginning to its end. They thaw at the deadline,
/// even if the work hangs on a disk.
pub(crate) fn while_frozen<T>(
    freezers: &[Freezer],
    deadline: Instant,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    // Errors are ignored here, because the agent thaws the pods too and reports what fails.
    let thaw = || freezers.iter().for_each(|freezer| drop(freezer.thaw()));
    let outcome = std::thread::scope(|scope| {
        let (_working, finished) = mpsc::channel::<()>();
        scope.spawn(move || {
            let _ = finished.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            thaw();
        });
        // Pods come first, because a process that waits for a paused server cannot be frozen.
        let (pods, servers): (Vec<_>, Vec<_>) = freezers
            .iter()
            .partition(|it| matches!(it, Freezer::Cgroup(_)));
        for group in [pods, servers] {
            while !group.iter().all(|freezer| freezer.is_still()) {
                require_before(deadline)?;
                // cgroup v1 can miss a process that is being forked, and freezes it when the state
                // is written again.
                group.iter().try_for_each(|freezer| freezer.set(true))?;
                std::thread::sleep(POLL);
            }
        }
        let outcome = work();
        let has_held = freezers.iter().all(Freezer::is_still);
        require_before(deadline)?;
        if has_held {
            outcome
        } else {
            Err(io::Error::other("something else has resumed its pods"))
        }
    });
    // The timer may have fired just before a freeze.
    thaw();
    outcome
}

#[test]
fn a_cgroup_is_read_as_earlier_agents_have_recorded_it() {
    let freezer = serde_json::from_str(r#""/sys/fs/cgroup/pod""#);
    assert!(matches!(freezer, Ok(Freezer::Cgroup(_))), "{freezer:?}");
}
