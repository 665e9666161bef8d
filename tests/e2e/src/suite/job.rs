//! One process in a sandbox: a chaos run, a scenario with its own cluster, or the scenarios that
//! share one.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;

use keelson_harness::{LOGS_VARIABLE, Result, program};

use super::report::{Outcome, Verdict};
use super::runtime::Runtime;

const OUTPUT: &str = "output.log";
/// A job's time limit, in the notation of `timeout`. It only ends a job that would never end.
const LIMIT: &str = "40m";

#[derive(Debug, PartialEq)]
pub enum Job {
    Chaos {
        name: &'static str,
        flags: &'static str,
    },
    Scenarios(Vec<&'static str>),
    /// Has no limit, since variables set its length.
    Long(&'static str),
}

/// The arguments to add are a command. It ends with the thread that starts it, however that ends.
pub fn sandbox(runtime: Runtime) -> Command {
    let mut command = Command::new("setpriv");
    command.env("PATH", runtime.search_path());
    command
        .args(["--pdeathsig", "KILL", "tests/sandbox"])
        .stdin(Stdio::null());
    command
}

impl Job {
    pub fn names(&self) -> &[&'static str] {
        match self {
            Job::Chaos { name, .. } | Job::Long(name) => std::slice::from_ref(name),
            Job::Scenarios(names) => names,
        }
    }

    /// Prints each outcome as it comes. The job's folder in `all_logs` stays unless all passed.
    pub fn run(&self, runtime: Runtime, all_logs: &Path) -> Vec<Outcome> {
        let logs = runtime.logs(
            all_logs,
            if let [only] = self.names() {
                only
            } else {
                "shared-cluster"
            },
        );
        let (start, mut outcomes) = (Instant::now(), Vec::new());
        let ending = self.execute(runtime, &logs, |line| {
            if let Some(outcome) =
                read_outcome(line, &logs).filter(|it| self.names().contains(&it.name.as_str()))
            {
                let outcome = outcome.on(runtime);
                if outcome.verdict == Verdict::Failed {
                    // The failure is reported whether or not this succeeds.
                    let _ = record_load(&logs.join(format!("{}.top", outcome.name)));
                }
                println!("{outcome}");
                outcomes.push(outcome);
            }
        });
        // A chaos run has only its exit status. Of scenarios that were cut short, the first stands
        // for all.
        if let Some(name) = self
            .names()
            .iter()
            .find(|name| outcomes.iter().all(|it| it.name != **name))
        {
            let cause = match (self, ending) {
                (_, Err(error)) => Some(format!("cannot be run: {error}")),
                (Job::Chaos { .. }, Ok(status)) => {
                    (!status.success()).then(|| cause_of_chaos(&logs))
                }
                (_, Ok(status)) => {
                    let count = self.names().len() - outcomes.len();
                    Some(format!(
                        "the run ended ({status}) before {count} of its scenarios had a result"
                    ))
                }
            };
            let outcome =
                Outcome::new(name, start.elapsed().as_secs_f32(), cause.as_deref(), &logs)
                    .on(runtime);
            println!("{outcome}");
            outcomes.push(outcome);
        }
        if outcomes
            .iter()
            .all(|outcome| outcome.verdict == Verdict::Passed)
        {
            let _ = fs::remove_dir_all(&logs);
        }
        outcomes
    }

    fn execute(
        &self,
        runtime: Runtime,
        logs: &Path,
        mut on_line: impl FnMut(&str),
    ) -> Result<ExitStatus> {
        fs::create_dir_all(logs)?;
        let mut log = File::options()
            .create(true)
            .append(true)
            .open(logs.join(OUTPUT))?;
        let mut command = sandbox(runtime);
        // The kernel shares the CPUs by session. In one, the clients of all jobs would starve
        // beside their clusters.
        command.args(["setsid", "--wait"]);
        let limit = ["timeout", "--foreground", "--verbose", LIMIT];
        match self {
            Job::Chaos { flags, .. } => command
                .args(limit)
                .arg(program("chaos")?)
                .args(flags.split(' '))
                .arg("--directory")
                .arg(logs),
            Job::Scenarios(names) => command.args(limit).arg(program("end-to-end")?).args(names),
            Job::Long(name) => command.arg(program("end-to-end")?).args(["--long", name]),
        };
        let mut child = command
            .env(LOGS_VARIABLE, logs)
            .stdout(Stdio::piped())
            .stderr(log.try_clone()?)
            .spawn()?;
        for line in
            BufReader::new(child.stdout.take().ok_or("standard output was piped")?).split(b'\n')
        {
            let line = String::from_utf8_lossy(&line?).into_owned();
            writeln!(log, "{line}")?;
            if matches!(self, Job::Long(_)) {
                // What it prints is its progress and its measurements.
                println!("  {line}");
            }
            on_line(&line);
        }
        Ok(child.wait()?)
    }
}

/// Saves what uses the CPUs now, and how much of them the hypervisor withholds. The logs alone do
/// not tell a slow machine from a process that spins.
fn record_load(path: &Path) -> Result<ExitStatus> {
    Ok(Command::new("top")
        .args(["-b", "-c", "-i", "-n2", "-d1", "-w200"])
        .stdout(File::create(path)?)
        .status()?)
}

/// Reads `PASS name (1.0 s)` and `FAIL name (1.0 s): cause`, as `end-to-end` prints them.
fn read_outcome(line: &str, logs: &Path) -> Option<Outcome> {
    let (word, rest) = line.split_once(' ')?;
    let (name, rest) = rest.split_once(" (")?;
    let (seconds, rest) = rest.split_once(" s)")?;
    let cause = match word {
        "PASS" => None,
        "FAIL" => Some(rest.trim_start_matches(':')),
        _ => return None,
    };
    Some(Outcome::new(name, seconds.parse().ok()?, cause, logs))
}

fn cause_of_chaos(logs: &Path) -> String {
    let log = fs::read_to_string(logs.join(OUTPUT)).unwrap_or_default();
    let finding = log
        .lines()
        .find(|line| line.starts_with("WRONG") || line.starts_with("chaos: "));
    finding
        .or(log.lines().last())
        .unwrap_or("it printed nothing")
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lines_of_outcomes_are_read_as_such() {
        let read =
            |line| read_outcome(line, Path::new("")).map(|it| (it.name, it.verdict, it.cause));
        assert_eq!(
            read("PASS readme (1.5 s)"),
            Some(("readme".into(), Verdict::Passed, String::new()))
        );
        assert_eq!(
            read("FAIL readme (1.5 s): a (2 s)"),
            Some(("readme".into(), Verdict::Failed, "a (2 s)".into()))
        );
        assert_eq!(
            read("FAIL readme (1.5 s): "),
            Some(("readme".into(), Verdict::Failed, String::new()))
        );
        assert_eq!(read("seed 1 (1.5 s)"), None);
    }
}
