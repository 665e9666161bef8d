//! Work that goes on in the background for as long as its file exists, also after a power cut.

use std::fs::{File, Metadata};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::processes::{Record, supervisor};
use keelson_process::next_poll;
use keelson_terminal::{Error, Result};
use nix::fcntl::Flock;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, setsid};

const PERIOD: Duration = Duration::from_secs(10);
/// The time between two attempts of [`Task::Defaults`], each of which asks all machines.
const DEFAULTS_PAUSE: Duration = Duration::from_secs(15);
const TASKS: [Task; 4] = [
    Task::Apply,
    Task::Coordinate,
    Task::Defaults,
    Task::Uncordon,
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Task {
    /// Carries out an order on this machine.
    Apply,
    /// Takes the cluster's machines through a rollout.
    Coordinate,
    /// Turns on what a new cluster has and this one lacks, once all machines can.
    Defaults,
    /// Returns a server to service that has rebooted itself.
    Uncordon,
}

impl Task {
    fn name(self) -> &'static str {
        match self {
            Task::Apply => "apply",
            Task::Coordinate => "coordinate",
            Task::Defaults => "defaults",
            Task::Uncordon => "uncordon",
        }
    }

    pub fn file(self, layout: &Layout) -> PathBuf {
        super::path(layout, self.name())
    }

    fn lock_directory(self, layout: &Layout) -> PathBuf {
        layout.runtime().join(format!("{}.task", self.name()))
    }

    fn running_process(self, layout: &Layout) -> Option<Record> {
        files::json(&self.lock_directory(layout).join("process.json")).filter(Record::is_alive)
    }

    fn is_wanted(self, layout: &Layout) -> bool {
        if self == Task::Defaults {
            let is_recent = |file: &Metadata| {
                file.modified()
                    .is_ok_and(|it| it.elapsed().is_ok_and(|age| age < DEFAULTS_PAUSE))
            };
            // The file is empty until the first attempt.
            return self
                .file(layout)
                .metadata()
                .is_ok_and(|file| file.len() == 0 || !is_recent(&file));
        }
        // Every server that has shared settings hands them to new machines, also one that was
        // restored from a backup.
        let has_settings =
            || layout.shared_settings().exists() && layout.kubeconfig("operator").exists();
        self.file(layout).exists() || self == Task::Coordinate && has_settings()
    }

    /// Starts the task's process, unless it is running.
    pub fn start(self, layout: &Layout) -> Result<()> {
        if self.running_process(layout).is_some() {
            return Ok(());
        }
        let (log, errors) = supervisor::open_log(layout, supervisor::NAME)?;
        let mut command = super::keelson(layout, &["fleet", self.name()]);
        let started = command
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .spawn();
        started
            .map(drop)
            .map_err(|error| Error::tried(format!("start keelson fleet {}", self.name()), error))
    }

    /// Makes the calling process the one that does this task. Returns `None` if another one does
    /// it.
    pub fn claim(self, layout: &Layout) -> Result<Option<Flock<File>>> {
        // In a session of its own, the process outlives the terminal from which it was started, and
        // is killed together with its children.
        let _ = setsid();
        let directory = self.lock_directory(layout);
        let Some(lock) = files::try_lock(&directory)? else {
            return Ok(None);
        };
        let record =
            serde_json::to_vec(&Record::of_this_process()).expect("a record is always JSON");
        files::write_volatile(&directory.join("process.json"), &record, 0o600)?;
        Ok(Some(lock))
    }
}

/// Starts the tasks that are wanted and not running. It never returns.
pub async fn resume_tasks(layout: &Layout) {
    loop {
        next_poll(PERIOD).await;
        for task in TASKS.into_iter().filter(|task| task.is_wanted(layout)) {
            if let Err(error) = task.start(layout) {
                tracing::warn!(%error, "a rollout cannot go on");
            }
        }
    }
}

/// Kills the tasks, so that no task restarts a machine that is being stopped. The next supervisor
/// resumes them.
pub fn end_tasks(layout: &Layout) {
    for record in TASKS.iter().filter_map(|task| task.running_process(layout)) {
        let _ = killpg(Pid::from_raw(record.pid), Signal::SIGKILL);
    }
}
