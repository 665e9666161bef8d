//! Work that somebody waits for, and for how long it has made no progress.

use std::fs::File;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A stall that has lasted this long fails `/livez`.
const FAIL_AFTER: Duration = Duration::from_secs(10);

/// Every kind of work that is registered in this process.
static REGISTERED: Mutex<Vec<Weak<Work>>> = Mutex::new(Vec::new());

/// Says which work is pending, and for how long it has made no progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stall {
    /// The subject of a sentence, such as "a write to the Raft log".
    pub what: String,
    pub duration: Duration,
    /// If false, it may be waiting for a long operation of the same process, such as a
    /// defragmentation.
    pub is_single_step: bool,
}

impl Stall {
    const NO_PROGRESS: &str = "has made no progress";

    /// Returns true if this is the text of a stall. The store's status carries its errors as text,
    /// as etcd's does.
    pub fn is_text_of_one(error: &str) -> bool {
        error.contains(Self::NO_PROGRESS)
    }

    /// Returns true if the stall has lasted long enough to fail `/livez`.
    pub fn is_failure(&self) -> bool {
        self.duration >= FAIL_AFTER
    }
}

impl std::fmt::Display for Stall {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "{} {} for {} s",
            self.what,
            Self::NO_PROGRESS,
            self.duration.as_secs()
        )
    }
}

/// Tracks the progress of one kind of work. It counts for the process's liveness until it is
/// dropped.
pub struct Work {
    what: &'static str,
    is_single_step: bool,
    file: Option<File>,
    state: Mutex<State>,
}

struct State {
    pending: usize,
    last_progress: Instant,
}

/// A guard for one unfinished piece of work. Dropping it records progress.
#[must_use]
pub struct Pending(Arc<Work>);

impl Work {
    /// Registers a kind of work, which `what` names in reports.
    pub fn new(what: &'static str) -> Arc<Self> {
        Self::register(what, false, None)
    }

    /// Registers work that waits only for the disk. If `file` is given, each write to that file
    /// also counts as progress.
    pub fn of_disk(what: &'static str, file: Option<File>) -> Arc<Self> {
        Self::register(what, true, file)
    }

    fn register(what: &'static str, is_single_step: bool, file: Option<File>) -> Arc<Self> {
        let state = Mutex::new(State {
            pending: 0,
            last_progress: Instant::now(),
        });
        let work = Arc::new(Self {
            what,
            is_single_step,
            file,
            state,
        });
        let mut all = REGISTERED.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&work));
        work
    }

    /// Marks one piece of work as pending until the returned guard is dropped.
    pub fn begin(self: &Arc<Self>) -> Pending {
        let mut state = self.state.lock();
        if state.pending == 0 {
            state.last_progress = Instant::now();
        }
        state.pending += 1;
        Pending(self.clone())
    }

    /// Returns true if nothing has been pending for at least `duration`.
    pub(super) fn is_idle_for(&self, duration: Duration) -> bool {
        let state = self.state.lock();
        state.pending == 0 && state.last_progress.elapsed() >= duration
    }

    /// Returns the time since this work last made progress, or `None` if nothing is pending.
    fn stall(&self) -> Option<Stall> {
        let mut duration = {
            let state = self.state.lock();
            if state.pending == 0 {
                return None;
            }
            state.last_progress.elapsed()
        };
        if let Some(since_write) = self.file.as_ref().and_then(time_since_last_write) {
            duration = duration.min(since_write);
        }
        Some(Stall {
            what: self.what.to_owned(),
            duration,
            is_single_step: self.is_single_step,
        })
    }
}

fn time_since_last_write(file: &File) -> Option<Duration> {
    file.metadata().ok()?.modified().ok()?.elapsed().ok()
}

impl Drop for Pending {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.pending -= 1;
        state.last_progress = Instant::now();
    }
}

/// Returns a stall for each kind of work that has something pending.
pub(super) fn stalls() -> Vec<Stall> {
    let all = REGISTERED.lock().clone();
    all.iter()
        .filter_map(|work| work.upgrade()?.stall())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn only_work_that_waits_without_progress_has_stalled() {
        let mut file = tempfile::tempfile().expect("a file");
        file.set_modified(std::time::UNIX_EPOCH).expect("it is old");
        // It is not registered, or it would fail the health checks of other tests.
        let state = Mutex::new(State {
            pending: 0,
            last_progress: Instant::now(),
        });
        let work = Arc::new(Work {
            what: "a write",
            is_single_step: true,
            file: file.try_clone().ok(),
            state,
        });
        let let_time_pass = || work.state.lock().last_progress -= FAIL_AFTER;
        let fails = || work.stall().map(|stall| stall.is_failure());
        let_time_pass();
        assert_eq!(fails(), None);
        let first = work.begin();
        assert_eq!(fails(), Some(false), "idle time does not count");
        let_time_pass();
        let _second = work.begin();
        assert_eq!(fails(), Some(true), "more work is no progress");
        drop(first);
        assert_eq!(fails(), Some(false));
        let_time_pass();
        file.write_all(b"a part").expect("written");
        assert_eq!(fails(), Some(false));
    }
}
