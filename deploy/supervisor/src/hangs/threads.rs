//! What the kernel shows of a process's threads. None of these files in /proc waits for the
//! process.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_machine::files;

use super::detector::Activity;

/// Less I/O between two samples may be only the lines of a log.
const BUSY_BYTES: u64 = 64 << 10;
const CLOCK_TICK: Duration = Duration::from_millis(10);
const MAX_DESCRIBED: usize = 256;

#[derive(Clone, Default)]
pub struct Sample {
    /// Empty if they cannot be read.
    threads: BTreeMap<PathBuf, Thread>,
    disk_bytes: u64,
    main_thread_calls: u64,
}

#[derive(Clone, Copy)]
struct Thread {
    /// As in proc_pid_stat(5).
    state: char,
    cpu: Duration,
    /// How often it has begun to wait.
    waits: u64,
}

impl Sample {
    pub fn take(pid: i32) -> Self {
        let process = PathBuf::from(format!("/proc/{pid}"));
        Self {
            threads: threads(pid)
                .into_iter()
                .filter_map(|path| Thread::read(&path).map(|it| (path, it)))
                .collect(),
            disk_bytes: sum(&read(&process, "io"), &["read_bytes", "write_bytes"]),
            main_thread_calls: sum(
                &read(&process, &format!("task/{pid}/io")),
                &["syscr", "syscw"],
            ),
        }
    }

    /// A signal stops all threads, but one that waits for a disk only when that wait ends.
    pub fn is_stopped(&self) -> bool {
        self.threads.values().any(|thread| thread.state == 'T')
    }

    pub fn activity_since(&self, earlier: &Self, elapsed: Duration) -> Activity {
        let pairs = || {
            self.threads
                .iter()
                .filter_map(|(path, now)| Some((earlier.threads.get(path)?, now)))
        };
        let staying =
            |state| pairs().filter(move |(then, now)| then.state == state && now.state == state);
        let computes = pairs().any(|(then, now)| now.cpu.saturating_sub(then.cpu) >= elapsed / 4);
        if pairs().next().is_none() {
            Activity::Unknown
        } else if self.is_stopped() {
            Activity::Stopped
        } else if staying('D').any(|(then, now)| then.waits == now.waits) {
            Activity::WaitingForDisk
        } else if computes
            || staying('D').next().is_some()
            || self.disk_bytes >= earlier.disk_bytes + BUSY_BYTES
        {
            Activity::Busy
        } else if staying('R').next().is_some() {
            Activity::Starved
        } else if self.main_thread_calls > earlier.main_thread_calls {
            Activity::MainThreadBusy
        } else {
            Activity::Idle
        }
    }
}

impl Thread {
    fn read(path: &Path) -> Option<Self> {
        let stat = read(path, "stat");
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let state = match fields.next()?.chars().next()? {
            // Unlike other file systems, FUSE waits interruptibly.
            'S' if read(path, "wchan") == "request_wait_answer" => 'D',
            state => state,
        };
        let cpu = fields
            .skip(10)
            .take(2)
            .filter_map(|ticks| Some(CLOCK_TICK * ticks.parse::<u32>().ok()?))
            .sum();
        Some(Self {
            state,
            cpu,
            waits: sum(&read(path, "status"), &["voluntary_ctxt_switches"]),
        })
    }
}

/// For each thread: its name and state, its system call with the file that it may concern, and its
/// stack in the kernel.
pub fn describe(pid: i32) -> String {
    let mut text = String::new();
    for path in threads(pid).iter().take(MAX_DESCRIBED) {
        let [name, wait, call, stack] =
            ["comm", "wchan", "syscall", "stack"].map(|file| read(path, file));
        let state = Thread::read(path).map_or('?', |thread| thread.state);
        let id = path.file_name().unwrap_or_default().display();
        let _ = writeln!(
            text,
            "\nthread {id} ({name}), state {state}, waits in {wait}\nsystem call: {call}"
        );
        let first_argument = call
            .split(" 0x")
            .nth(1)
            .and_then(|hex| u32::from_str_radix(hex, 16).ok());
        if let Some(file) =
            first_argument.and_then(|number| path.join(format!("fd/{number}")).read_link().ok())
        {
            let _ = writeln!(
                text,
                "its first argument as a descriptor: {}",
                file.display()
            );
        }
        let _ = writeln!(text, "{stack}");
    }
    text
}

fn threads(pid: i32) -> Vec<PathBuf> {
    files::entries(Path::new(&format!("/proc/{pid}/task")))
}

/// Empty if the thread has ended, or the kernel was built without the file.
fn read(directory: &Path, name: &str) -> String {
    std::fs::read_to_string(directory.join(name))
        .unwrap_or_default()
        .trim_end()
        .to_owned()
}

/// Returns the sum of the values of these keys, in lines of the form `key: value`.
fn sum(text: &str, keys: &[&str]) -> u64 {
    let wanted = text
        .lines()
        .filter_map(|line| line.split_once(':'))
        .filter(|(key, _)| keys.contains(key));
    wanted
        .filter_map(|(_, value)| value.trim().parse::<u64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_samples_tell_what_a_process_is_doing() {
        let sample = |state, milliseconds, waits| {
            let thread = Thread {
                state,
                cpu: Duration::from_millis(milliseconds),
                waits,
            };
            Sample {
                threads: [("1".into(), thread)].into(),
                ..Sample::default()
            }
        };
        for (state, later, activity) in [
            ('S', sample('S', 10, 50), Activity::Idle),
            ('S', sample('R', 10, 50), Activity::Idle),
            ('t', sample('t', 0, 0), Activity::Idle),
            (
                'S',
                Sample {
                    disk_bytes: 4096,
                    ..sample('S', 0, 1)
                },
                Activity::Idle,
            ),
            ('S', sample('T', 0, 1), Activity::Stopped),
            ('D', sample('D', 0, 0), Activity::WaitingForDisk),
            ('D', sample('D', 0, 9), Activity::Busy),
            ('R', sample('R', 1500, 0), Activity::Busy),
            (
                'S',
                Sample {
                    disk_bytes: 1 << 20,
                    ..sample('S', 0, 1)
                },
                Activity::Busy,
            ),
            (
                'S',
                Sample {
                    main_thread_calls: 1,
                    ..sample('S', 0, 1)
                },
                Activity::MainThreadBusy,
            ),
            ('R', sample('R', 20, 0), Activity::Starved),
            ('S', Sample::default(), Activity::Unknown),
        ] {
            assert_eq!(
                later.activity_since(&sample(state, 0, 0), Duration::from_secs(2)),
                activity,
                "{state}"
            );
        }
    }
}
