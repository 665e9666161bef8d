//! What is known of a process on disk, and whether it is still that process.

use std::path::Path;
use std::time::Duration;

use keelson_cli::Result;
use serde::{Deserialize, Serialize};

use crate::cluster::Layout;
use crate::files;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// 0 while the process is being started.
    pub pid: i32,
    /// Field 22 of /proc/<pid>/stat: clock ticks since boot, which no later process of the same pid has.
    pub start_time: u64,
    /// Unix seconds.
    pub started_at: i64,
    /// How often the supervisor had to start it again since the cluster came up.
    pub restarts: u32,
    /// Binary and arguments: a process of an older plan is replaced.
    pub command: Vec<String>,
    /// The [stamp](crate::files::stamp) of the binary's file when it was started.
    #[serde(default, rename = "program")]
    pub binary: Option<String>,
    /// Of its [inputs](crate::plan::Inputs): when they change, it is replaced.
    #[serde(default)]
    pub revision: String,
}

impl Record {
    /// What is written down before a process is started, so that it is found even if its supervisor dies right then.
    pub fn of_a_start(command: Vec<String>, restarts: u32) -> Self {
        let binary = command.first().and_then(|binary| files::stamp(Path::new(binary)));
        Self { started_at: jiff::Timestamp::now().as_second(), restarts, command, binary, ..Self::default() }
    }

    pub fn of_this_process() -> Self {
        let pid = i32::try_from(std::process::id()).expect("the kernel's pids are positive");
        Self { pid, start_time: start_time(pid).unwrap_or(0), ..Self::of_a_start(vec!["/proc/self/exe".to_owned()], 0) }
    }

    /// Whether it was started from the file that has this name now.
    pub fn runs(&self, binary: &Path) -> bool {
        self.binary == files::stamp(binary)
    }

    /// Of the last start, whatever has become of it.
    pub fn read(layout: &Layout, process: &str) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(layout.process_record(process)).ok()?).ok()
    }

    /// The record of a process, if it runs.
    pub fn of_running(layout: &Layout, process: &str) -> Option<Self> {
        let mut record = Self::read(layout, process)?;
        if record.pid == 0 {
            record.pid = pid_of(&record.command)?;
            record.start_time = start_time(record.pid)?;
        }
        // The clock may have been set back since.
        record.started_at = record.started_at.min(latest_start(record.start_time).unwrap_or(i64::MAX));
        record.is_alive().then_some(record)
    }

    pub fn save(&self, layout: &Layout, process: &str) -> Result<()> {
        let text = serde_json::to_vec(self).expect("a record is always JSON");
        files::write_volatile(&layout.process_record(process), &text, 0o644)
    }

    pub fn is_alive(&self) -> bool {
        start_time(self.pid) == Some(self.start_time)
    }
}

/// The kernel's start time of a process, or None if there is no such process or it is a zombie.
pub fn start_time(pid: i32) -> Option<u64> {
    let stat = std::fs::read_to_string(Path::new("/proc").join(pid.to_string()).join("stat")).ok()?;
    // The command in parentheses may hold anything; fields are counted after it.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    if fields.next()? == "Z" {
        return None;
    }
    fields.nth(18)?.parse().ok()
}

/// Unix seconds, by the clock as it goes now, before which a process of this start time was there.
fn latest_start(start_time: u64) -> Option<i64> {
    const TICKS_A_SECOND: u64 = 100;
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    let boot: u64 = stat.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    // Both are rounded down.
    i64::try_from(boot + start_time / TICKS_A_SECOND + 2).ok()
}

/// How often a process is looked for, while some process is so young that its command does not show yet.
const SCANS: u32 = 200;
const BETWEEN_SCANS: Duration = Duration::from_millis(5);

/// The process that was started with exactly this binary and these arguments.
fn pid_of(command: &[String]) -> Option<i32> {
    let wanted: Vec<u8> = command.iter().flat_map(|word| word.bytes().chain([0])).collect();
    for _ in 0..SCANS {
        let mut one_is_young = false;
        for entry in std::fs::read_dir("/proc").ok()?.flatten() {
            let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            // A process that cannot be read has ended meanwhile.
            let Ok(found) = std::fs::read(entry.path().join("cmdline")) else { continue };
            if found == wanted {
                return Some(pid);
            }
            // The kernel lets go of the starter, and of its files, a moment before it shows the new binary's arguments.
            // Its own threads and what has ended have no binary.
            one_is_young |= found.is_empty() && std::fs::read_link(entry.path().join("exe")).is_ok();
        }
        if !one_is_young {
            break;
        }
        std::thread::sleep(BETWEEN_SCANS);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_process_starts_in_the_future_after_the_clock_was_set_back() {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, record) = (Layout::new(root.path()), Record::of_this_process());
        let tomorrow = record.started_at + 86_400;
        Record { started_at: tomorrow, ..record }.save(&layout, "agent").expect("a record");
        assert!(Record::of_running(&layout, "agent").expect("it runs").started_at < tomorrow - 80_000);
    }

    #[test]
    fn this_process_is_alive_and_a_reused_pid_is_not() {
        let pid = i32::try_from(std::process::id()).expect("a pid");
        let start_time = start_time(pid).expect("a start time");
        let record = Record { pid, start_time, ..Record::of_a_start(Vec::new(), 0) };
        assert!(record.is_alive());
        assert!(!Record { start_time: start_time + 1, ..record }.is_alive());
    }

    #[test]
    fn a_process_is_found_whose_supervisor_died_while_it_started_it() {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        // Waits for a word until its input is closed. The last argument is no other's, as a member's data directory is.
        let command = ["sh", "-c", "read word", &root.path().display().to_string()].map(str::to_owned);
        Record::of_a_start(command.to_vec(), 3).save(&layout, "member").expect("a record");
        assert_eq!(Record::of_running(&layout, "member"), None, "nothing was started yet");
        // Again and again, since the kernel shows a new binary's arguments a moment after the start has succeeded.
        for _ in 0..50 {
            let mut shell = std::process::Command::new(&command[0]);
            let mut child = shell.args(&command[1..]).stdin(std::process::Stdio::piped()).spawn().expect("a process");
            let found = Record::of_running(&layout, "member").expect("it runs");
            assert_eq!((found.pid, found.restarts), (i32::try_from(child.id()).expect("a pid"), 3));
            drop(child.stdin.take());
            child.wait().expect("it ends");
        }
        assert_eq!(Record::of_running(&layout, "member"), None);
    }
}
