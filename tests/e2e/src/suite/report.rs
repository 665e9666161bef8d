//! The last lines of a run. Pure.

use std::fmt;
use std::path::{Path, PathBuf};

use super::runtime::Runtime;

const SLOWEST: usize = 10;
/// How many characters of a failure's cause are shown. The logs have all of it.
const CAUSE_SHOWN: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Verdict {
    Passed,
    /// Its wait ran out, and then it passed alone.
    Flaky,
    Failed,
}

pub struct Outcome {
    pub name: String,
    pub verdict: Verdict,
    /// One line.
    pub cause: String,
    pub runtime: Runtime,
    seconds: f32,
    logs: PathBuf,
}

impl Outcome {
    /// A test without a cause of failure has passed.
    pub fn new(name: &str, seconds: f32, cause: Option<&str>, logs: &Path) -> Self {
        let verdict = if cause.is_some() {
            Verdict::Failed
        } else {
            Verdict::Passed
        };
        let cause = cause
            .unwrap_or_default()
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        Self {
            name: name.to_owned(),
            verdict,
            cause,
            runtime: Runtime::Own,
            seconds,
            logs: logs.to_owned(),
        }
    }

    pub fn on(self, runtime: Runtime) -> Self {
        Self { runtime, ..self }
    }

    /// Returns the arguments with which `deploy/test` runs this test alone.
    fn words(&self) -> String {
        match self.runtime {
            Runtime::Own => self.name.clone(),
            Runtime::Containerd2 => format!("containerd-2 {}", self.name),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (
            Self {
                cause,
                seconds,
                logs,
                ..
            },
            name,
        ) = (self, self.words());
        let word = match self.verdict {
            Verdict::Passed => return write!(formatter, "PASS {name} ({seconds:.1} s)"),
            Verdict::Flaky => "FLAKY",
            Verdict::Failed => "FAIL",
        };
        writeln!(formatter, "{word} {name} ({seconds:.1} s)")?;
        writeln!(formatter, "  cause: {cause:.CAUSE_SHOWN$}")?;
        writeln!(formatter, "  logs:  {}", logs.display())?;
        write!(formatter, "  alone: sudo deploy/test {name}")
    }
}

#[derive(Default)]
pub struct Report {
    /// Each with its seconds.
    pub stages: Vec<(String, u64)>,
    pub outcomes: Vec<Outcome>,
    /// What this run should have tested and could not.
    pub omissions: Vec<String>,
}

impl Report {
    pub fn is_green(&self) -> bool {
        !self.outcomes.is_empty() && self.those(Verdict::Failed).next().is_none()
    }

    fn those(&self, verdict: Verdict) -> impl Iterator<Item = &Outcome> {
        self.outcomes
            .iter()
            .filter(move |outcome| outcome.verdict == verdict)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(formatter, "\n== The slowest tests")?;
        let mut by_time: Vec<&Outcome> = self.outcomes.iter().collect();
        by_time.sort_by(|one, other| other.seconds.total_cmp(&one.seconds));
        for outcome in by_time.iter().take(SLOWEST) {
            writeln!(formatter, "{:6.1} s  {}", outcome.seconds, outcome.words())?;
        }
        writeln!(formatter, "\n== The stages")?;
        let total = (
            "Total".to_owned(),
            self.stages.iter().map(|(_, seconds)| seconds).sum(),
        );
        for (name, seconds) in self.stages.iter().chain([&total]) {
            writeln!(
                formatter,
                "{:3} min {:2} s  {name}",
                seconds / 60,
                seconds % 60
            )?;
        }
        writeln!(formatter, "\n== The result")?;
        for outcome in self.those(Verdict::Flaky) {
            writeln!(
                formatter,
                "{outcome}\n  It passed when it ran again. A flaky test is a bug: please report it."
            )?;
        }
        for outcome in self.those(Verdict::Failed) {
            writeln!(formatter, "{outcome}")?;
        }
        for omission in &self.omissions {
            writeln!(formatter, "NOT RUN: {omission}")?;
        }
        let failed = self.those(Verdict::Failed).count();
        write!(
            formatter,
            "{} passed, {failed} failed",
            self.outcomes.len() - failed
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_name_a_failure_its_cause_its_logs_and_its_command() {
        let mut report = Report::default();
        assert!(!report.is_green(), "no test has run");
        report.outcomes.push(Outcome::new(
            "readme",
            2.0,
            Some("no pod\n  runs"),
            "/logs/readme".as_ref(),
        ));
        report
            .outcomes
            .push(Outcome::new("purge", 1.0, None, "/logs/purge".as_ref()));
        let readme = "readme (2.0 s)\n  cause: no pod runs\n  logs:  /logs/readme\n  alone: sudo deploy/test readme\n";
        assert!(
            !report.is_green()
                && report
                    .to_string()
                    .ends_with(&format!("FAIL {readme}1 passed, 1 failed"))
        );
        report.outcomes[0].verdict = Verdict::Flaky;
        assert!(report.is_green() && report.to_string().contains(&format!("FLAKY {readme}")));
        report.outcomes[0].runtime = Runtime::Containerd2;
        assert!(
            report
                .to_string()
                .contains("alone: sudo deploy/test containerd-2 readme\n")
        );
    }
}
