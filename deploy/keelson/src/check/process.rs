//! The options that the components really run with: their command lines in /proc, over their
//! configuration files.

use std::net::IpAddr;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::processes::Record;
use keelson_machine::processes::arguments::Process;
use keelson_machine::{host, plan};
use keelson_terminal::{Error, Result};

use super::Outcome;
use super::report::{fail, pass};

/// Stands in a remediation for the directory of configuration files, until the report is complete.
pub const DROP_INS: &str = "$DROP_INS";

pub struct Processes {
    all: Vec<Process>,
}

impl Processes {
    /// Fails if one does not run: its controls could not be evaluated.
    pub fn read(layout: &Layout, cluster: &Cluster) -> Result<Self> {
        let read = |spec: plan::ProcessSpec| {
            let line = Record::of_running(layout, &spec.name)
                .and_then(|record| std::fs::read(format!("/proc/{}/cmdline", record.pid)).ok());
            let line = line.ok_or_else(|| {
                Error::new(format!("{} is not running", spec.name))
                    .hint("see `keelson status`, or start the cluster with `keelson up`")
            })?;
            Ok(Process::new(
                spec.name,
                String::from_utf8_lossy(&line).split('\0'),
            ))
        };
        Ok(Self {
            all: plan::processes(cluster, layout, &host::facts())
                .into_iter()
                .map(read)
                .collect::<Result<_>>()?,
        })
    }

    pub fn of(&self, kind: &'static str) -> impl Iterator<Item = &Process> {
        self.all
            .iter()
            .filter(move |process| process.kind() == kind)
    }

    /// On a server only.
    pub fn one(&self, kind: &'static str) -> &Process {
        self.of(kind)
            .next()
            .expect("a server's plan has every kind")
    }
}

/// The checks of a process's flags that several controls share, and their remediations.
pub trait FlagChecks {
    /// Returns the command that gives this kind of process an option.
    fn set(&self, flag: &str, value: &str) -> String;

    /// Returns the instruction for taking an option away.
    fn unset(&self, flag: &str) -> String;

    /// Passes if each of the flags names a file that exists.
    fn names_files(&self, flags: &[&str]) -> Outcome;

    /// Passes if the flag's listener is on loopback, as it is by default.
    fn is_on_loopback(&self, flag: &str) -> Outcome;
}

impl FlagChecks for Process {
    fn set(&self, flag: &str, value: &str) -> String {
        format!(
            "echo '{0}: {{{flag}: \"{value}\"}}' >{DROP_INS}/{0}-{flag}.yaml && keelson up",
            self.kind()
        )
    }

    fn unset(&self, flag: &str) -> String {
        format!(
            "remove {flag} from the options of {} (see keelson config) and run keelson up",
            self.kind()
        )
    }

    fn names_files(&self, flags: &[&str]) -> Outcome {
        match flags
            .iter()
            .find(|flag| !self.path(flag).is_some_and(|path| path.is_file()))
        {
            Some(flag) => fail(
                format!("--{flag} of {} names no file", self.name),
                self.set(flag, "FILE"),
            ),
            None => pass(format!("set by --{}", flags.join(" and --"))),
        }
    }

    fn is_on_loopback(&self, flag: &str) -> Outcome {
        match self.get(flag).filter(|address| {
            !address
                .parse::<IpAddr>()
                .is_ok_and(|address| address.is_loopback())
        }) {
            Some(address) => fail(
                format!("{} listens on {address}", self.name),
                self.set(flag, "127.0.0.1"),
            ),
            None => pass("it listens on loopback"),
        }
    }
}
