//! Pauses pods by the freezer of their cgroups, which their processes cannot notice or prevent.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

const POLL: Duration = Duration::from_millis(1);
const VERSION_ONE: &str = "freezer.state";

/// A cgroup's directory, in the freezer's hierarchy or in that of version 2.
#[derive(Clone, Serialize, Deserialize)]
pub struct Freezer(pub PathBuf);

impl Freezer {
    fn is_version_one(&self) -> bool {
        self.0.join(VERSION_ONE).exists()
    }

    fn set(&self, is_frozen: bool) -> io::Result<()> {
        let (file, value) = match self.is_version_one() {
            true => (VERSION_ONE, if is_frozen { "FROZEN" } else { "THAWED" }),
            false => ("cgroup.freeze", if is_frozen { "1" } else { "0" }),
        };
        // A pod may end at any time.
        keelson_files::overwrite(self.0.join(file), value)
            .or_else(|error| if self.0.exists() { Err(error) } else { Ok(()) })
    }

    pub fn thaw(&self) -> io::Result<()> {
        self.set(false)
    }

    /// Returns true once no process of the cgroup can run.
    fn is_still(&self) -> bool {
        let (file, line) = if self.is_version_one() { (VERSION_ONE, "FROZEN") } else { ("cgroup.events", "frozen 1") };
        std::fs::read_to_string(self.0.join(file))
            .map_or_else(|_| !self.0.exists(), |text| text.lines().any(|it| it == line))
    }
}

pub(crate) fn require_before(deadline: Instant) -> io::Result<()> {
    if Instant::now() < deadline { Ok(()) } else { Err(io::ErrorKind::TimedOut.into()) }
}

/// Runs `work` with all cgroups frozen from its beginning to its end. They thaw at the deadline, also if the work hangs on a disk.
pub(crate) fn while_frozen<T>(
    freezers: &[Freezer],
    deadline: Instant,
    work: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    // The agent thaws them too, and reports what fails.
    let thaw = || freezers.iter().for_each(|freezer| drop(freezer.thaw()));
    let outcome = std::thread::scope(|scope| {
        let (_working, finished) = mpsc::channel::<()>();
        scope.spawn(move || {
            let _ = finished.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            thaw();
        });
        while !freezers.iter().all(Freezer::is_still) {
            require_before(deadline)?;
            // Version 1 can miss a process that is being forked, and takes it at the next write.
            freezers.iter().try_for_each(|freezer| freezer.set(true))?;
            std::thread::sleep(POLL);
        }
        let outcome = work();
        let has_held = freezers.iter().all(Freezer::is_still);
        require_before(deadline)?;
        if has_held { outcome } else { Err(io::Error::other("something else has resumed its pods")) }
    });
    // The timer may have fired just before a freeze.
    thaw();
    outcome
}
