//! What is known of a process on disk, and whether it is still that process.

use std::io;
use std::path::Path;
use std::time::Duration;

use keelson_process::version;
use keelson_terminal::{Error, Result};
use nix::libc::{ENOENT, ESRCH};
use serde::{Deserialize, Serialize};

use crate::cluster::Layout;
use crate::files;

/// Whether a process runs.
pub enum Presence<Found> {
    Running(Found),
    /// The kernel shows that it has ended, or it was never started.
    Gone,
    /// It may run, so neither may another be started nor its files be changed.
    Unknown(Error),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// 0 while the process is being started.
    pub pid: i32,
    /// Field 22 of /proc/<pid>/stat: clock ticks since boot, which no later process of the same pid
    /// has.
    pub start_time: u64,
    /// Unix seconds.
    pub started_at: i64,
    /// How often the supervisor had to start it again since the cluster came up.
    pub restarts: u32,
    /// Binary and arguments: a process of an older plan is replaced.
    pub command: Vec<String>,
    /// The [`origin`] of the binary when it was started.
    #[serde(default, rename = "program")]
    pub binary: Option<String>,
    /// The revision of the process's [inputs](crate::plan::Inputs). When they change, the process
    /// is replaced.
    #[serde(default)]
    pub revision: String,
}

impl Record {
    /// What is written down before a process is started, so that it is found even if its supervisor
    /// dies right then.
    pub fn of_a_start(command: Vec<String>, restarts: u32) -> Self {
        let binary = command.first().and_then(|binary| origin(Path::new(binary)));
        Self {
            started_at: jiff::Timestamp::now().as_second(),
            restarts,
            command,
            binary,
            ..Self::default()
        }
    }

    pub fn of_this_process() -> Self {
        let pid = i32::try_from(std::process::id()).expect("the kernel's pids are positive");
        let start_time = start_time(pid).ok().flatten().unwrap_or(0);
        Self {
            pid,
            start_time,
            ..Self::of_a_start(vec!["/proc/self/exe".to_owned()], 0)
        }
    }

    /// Whether it was started from the file that has this name now, and by this release.
    pub fn runs(&self, binary: &Path) -> bool {
        self.binary == origin(binary)
    }

    /// Reads the record of the process's last start, whether or not the process still runs.
    pub fn read(layout: &Layout, process: &str) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(layout.process_record(process)).ok()?).ok()
    }

    /// Returns the names of all processes that have a record.
    pub fn names(layout: &Layout) -> Vec<String> {
        let files = files::names(&layout.runtime().join("processes"));
        files
            .iter()
            .filter_map(|file| file.strip_suffix(".json"))
            .map(str::to_owned)
            .collect()
    }

    /// The record of a process that is known to run. Whoever acts on a process's absence needs
    /// [`Self::find`].
    pub fn of_running(layout: &Layout, process: &str) -> Option<Self> {
        Self::search(layout, process).ok().flatten()
    }

    pub fn find(layout: &Layout, process: &str) -> Presence<Self> {
        match Self::search(layout, process) {
            Ok(Some(record)) => Presence::Running(record),
            Ok(None) => Presence::Gone,
            Err(error) => {
                Presence::Unknown(Error::tried(format!("tell whether {process} runs"), error))
            }
        }
    }

    fn search(layout: &Layout, process: &str) -> io::Result<Option<Self>> {
        let json = read_if_present(&layout.process_record(process))?.unwrap_or_default();
        // A record is replaced in one step. Only a power cut leaves a part of one, and no process
        // outlives that.
        let Ok(mut record) = serde_json::from_slice::<Self>(&json) else {
            return Ok(None);
        };
        if record.pid == 0 {
            let Some(pid) = pid_of(&record.command)? else {
                return Ok(None);
            };
            (record.pid, record.start_time) = (pid, start_time(pid)?.unwrap_or(0));
        }
        // The clock may have been set back since.
        record.started_at = record
            .started_at
            .min(latest_start(record.start_time).unwrap_or(i64::MAX));
        Ok((start_time(record.pid)? == Some(record.start_time)).then_some(record))
    }

    pub fn save(&self, layout: &Layout, process: &str) -> Result<()> {
        let text = serde_json::to_vec(self).expect("a record is always JSON");
        files::write_volatile(&layout.process_record(process), &text, 0o644)
    }

    pub fn is_alive(&self) -> bool {
        start_time(self.pid).is_ok_and(|time| time == Some(self.start_time))
    }
}

/// Returns the [stamp](files::stamp) of a binary's file, and for one of Keelson's also this
/// release.
///
/// A release knows only its own arguments for the components. The job of a rollout runs on while it
/// installs another release, and must take that one's processes for those of another binary, whose
/// arguments it does not compare.
fn origin(binary: &Path) -> Option<String> {
    let stamp = files::stamp(binary)?;
    Some(if binary.ends_with("containerd") {
        stamp
    } else {
        format!("{stamp} {}", version::text())
    })
}

/// The kernel's start time of a process, or None if all of its threads have ended.
pub fn start_time(pid: i32) -> io::Result<Option<u64>> {
    let stat = read_if_present(Path::new(&format!("/proc/{pid}/stat")))?;
    Ok(stat.and_then(|stat| start_time_in(&String::from_utf8_lossy(&stat))))
}

fn start_time_in(stat: &str) -> Option<u64> {
    // The command in parentheses may hold anything; fields are counted after it.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let (state, threads, start_time) = (fields.next()?, fields.nth(16)?, fields.nth(1)?);
    // A killed process shows as a zombie at once, while another of its threads may still be in a
    // write to a disk. While its parent reaps it, it shows as dead, or with no thread.
    if matches!((state, threads), ("Z" | "X", "1") | (_, "0")) {
        None
    } else {
        start_time.parse().ok()
    }
}

fn read_if_present(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if matches!(error.raw_os_error(), Some(ENOENT | ESRCH)) => Ok(None),
        read => read.map(Some),
    }
}

/// Unix seconds, by the clock as it goes now, before which a process of this start time was there.
fn latest_start(start_time: u64) -> Option<i64> {
    const TICKS_A_SECOND: u64 = 100;
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let boot: u64 = stat
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .parse()
        .ok()?;
    // Both are rounded down.
    i64::try_from(boot + start_time / TICKS_A_SECOND + 2).ok()
}

/// How often a process is looked for, while some process is so young that its command does not show
/// yet.
const SCANS: u32 = 200;
const BETWEEN_SCANS: Duration = Duration::from_millis(5);

/// The process that was started with exactly this binary and these arguments.
fn pid_of(command: &[String]) -> io::Result<Option<i32>> {
    let wanted: Vec<u8> = command
        .iter()
        .flat_map(|word| word.bytes().chain([0]))
        .collect();
    for _ in 0..SCANS {
        let mut one_is_young = false;
        for entry in std::fs::read_dir("/proc")?.flatten() {
            let Some(pid) = entry
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok())
            else {
                continue;
            };
            let Some(found) = read_if_present(&entry.path().join("cmdline"))? else {
                continue;
            };
            if found == wanted {
                return Ok(Some(pid));
            }
            // The kernel lets go of the starter, and of its files, a moment before it shows the new
            // binary's arguments. Its own threads and what has ended have no binary.
            one_is_young |=
                found.is_empty() && std::fs::read_link(entry.path().join("exe")).is_ok();
        }
        if !one_is_young {
            break;
        }
        std::thread::sleep(BETWEEN_SCANS);
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zombie_is_gone_only_with_its_last_thread() {
        let stat = |(state, threads)| {
            format!("7 (a) b) {state} 1 7 7 0 -1 4228108 9 0 0 0 3 1 0 0 20 0 {threads} 0 4711 0 0")
        };
        let stages = [("Z", 2), ("Z", 1), ("X", 1), ("Z", 0), ("X", 0)];
        assert_eq!(
            stages.map(|stage| start_time_in(&stat(stage))),
            [Some(4711), None, None, None, None]
        );
    }

    #[test]
    fn a_record_that_cannot_be_read_does_not_tell_that_its_process_is_gone() {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        assert!(matches!(Record::find(&layout, "agent"), Presence::Gone));
        std::fs::create_dir_all(layout.process_record("agent")).expect("a directory");
        assert!(matches!(
            Record::find(&layout, "agent"),
            Presence::Unknown(_)
        ));
    }

    #[test]
    fn no_process_starts_in_the_future_after_the_clock_was_set_back() {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, record) = (Layout::new(root.path()), Record::of_this_process());
        let tomorrow = record.started_at + 86_400;
        Record {
            started_at: tomorrow,
            ..record
        }
        .save(&layout, "agent")
        .expect("a record");
        assert!(
            Record::of_running(&layout, "agent")
                .expect("it runs")
                .started_at
                < tomorrow - 80_000
        );
    }

    #[test]
    fn this_process_is_alive_and_a_reused_pid_is_not() {
        let pid = i32::try_from(std::process::id()).expect("a pid");
        let start_time = start_time(pid).expect("readable").expect("a start time");
        let record = Record {
            pid,
            start_time,
            ..Record::of_a_start(Vec::new(), 0)
        };
        assert!(record.is_alive());
        assert!(
            !Record {
                start_time: start_time + 1,
                ..record
            }
            .is_alive()
        );
    }

    #[test]
    fn a_process_is_found_whose_supervisor_died_while_it_started_it() {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        // Waits for a word until its input is closed. The last argument is no other's, as a
        // member's data directory is.
        let command =
            ["sh", "-c", "read word", &root.path().display().to_string()].map(str::to_owned);
        Record::of_a_start(command.to_vec(), 3)
            .save(&layout, "member")
            .expect("a record");
        assert_eq!(
            Record::of_running(&layout, "member"),
            None,
            "nothing was started yet"
        );
        // Again and again, since the kernel shows a new binary's arguments a moment after the start
        // has succeeded.
        for _ in 0..50 {
            let mut shell = std::process::Command::new(&command[0]);
            let mut child = shell
                .args(&command[1..])
                .stdin(std::process::Stdio::piped())
                .spawn()
                .expect("a process");
            let found = Record::of_running(&layout, "member").expect("it runs");
            assert_eq!(
                (found.pid, found.restarts),
                (i32::try_from(child.id()).expect("a pid"), 3)
            );
            drop(child.stdin.take());
            child.wait().expect("it ends");
        }
        assert_eq!(Record::of_running(&layout, "member"), None);
    }
}
