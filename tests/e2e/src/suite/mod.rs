//! The part of `deploy/test` that follows the build: it chooses tests, runs them in sandboxes, and
//! says how they went. That script calls it from the top of the checkout.

mod job;
mod nextest;
mod plan;
mod report;
mod runtime;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use job::Job;
use keelson_harness::{Result, side_by_side};
use nextest::Nextest;
use plan::{Plan, Selection};
use report::{Report, Verdict};
use runtime::Runtime;

/// Three keep two CPUs busy, and each takes some of the 128 inotify instances that a user has by
/// default.
const CLUSTERS_AT_ONCE: usize = 3;

#[derive(Parser)]
struct Options {
    /// An empty directory for the logs of tests that fail
    #[arg(long, default_value = ".", required_unless_present = "only_scenarios")]
    logs: PathBuf,
    /// Runs nothing, and succeeds if the words need no unit tests to be built
    #[arg(long)]
    only_scenarios: bool,
    /// A stage that is over already, as NAME=SECONDS
    #[arg(long)]
    stage: Vec<String>,
    /// Runs the named tests on containerd 2
    #[arg(long)]
    on_containerd_2: bool,
    /// What cannot be tested on this machine, for the last lines
    #[arg(long)]
    omission: Vec<String>,
    /// Nothing, `all`, `quick`, or names of tests
    words: Vec<String>,
    /// The options with which cargo has built the tests
    #[arg(last = true)]
    cargo: Vec<String>,
}

pub fn main() -> ExitCode {
    let options = Options::parse();
    if options.only_scenarios {
        return ExitCode::from(u8::from(
            !Selection::of(&options.words).has_only_scenarios(),
        ));
    }
    match run(&options) {
        Ok(report) => {
            println!("{report}");
            if report.is_green() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(error) => {
            eprintln!("test: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<Report> {
    let mut report = Report {
        omissions: options.omission.clone(),
        ..Report::default()
    };
    for stage in &options.stage {
        let (name, seconds) = stage.split_once('=').ok_or("a stage is NAME=SECONDS")?;
        report.stages.push((name.to_owned(), seconds.parse()?));
    }
    let (selection, nextest) = (
        Selection::of(&options.words),
        Nextest {
            cargo: &options.cargo,
        },
    );
    let unit_tests = if selection.has_only_scenarios() {
        Vec::new()
    } else {
        nextest.list()?
    };
    let mut plan = Plan::new(&selection, &unit_tests)?;
    if runtime::containerd_2().is_some() {
        plan.add_containerd_2(&selection);
    }
    let usual = if options.on_containerd_2 {
        Runtime::Containerd2
    } else {
        Runtime::Own
    };
    for (name, filter, runtime) in [
        ("Unit and component tests", plan.nextest.as_deref(), usual),
        (
            "Component tests on containerd 2",
            plan.nextest_on_containerd_2,
            Runtime::Containerd2,
        ),
    ] {
        if let Some(filter) = filter {
            let outcomes = stage(&mut report, name, || {
                nextest.run(filter, runtime, &options.logs)
            })?;
            report.outcomes.extend(outcomes);
        }
    }
    let mut scenarios = on(Runtime::Containerd2, &plan.scenarios_on_containerd_2);
    scenarios.extend(on(usual, &plan.scenarios));
    // The shared clusters take longest, so they begin first.
    scenarios.sort_by_key(|(_, job)| job.names().len() == 1);
    for (name, jobs, lanes) in [
        (
            "Chaos on the store",
            on(Runtime::Own, &plan.chaos),
            CLUSTERS_AT_ONCE,
        ),
        ("End-to-end tests", scenarios, CLUSTERS_AT_ONCE),
        ("Long end-to-end tests", on(usual, &plan.long), 1),
    ] {
        if !jobs.is_empty() {
            let run = || {
                side_by_side(lanes, &jobs, |(runtime, job)| {
                    job.run(*runtime, &options.logs)
                })
            };
            let outcomes = stage(&mut report, name, run);
            report.outcomes.extend(outcomes.into_iter().flatten());
        }
    }
    if selection == Selection::Default {
        for (index, job) in plan::second_tries(&report.outcomes) {
            let name = format!("Once more, alone: {}", report.outcomes[index].name);
            let (runtime, logs) = (
                report.outcomes[index].runtime,
                options.logs.join(format!("again-{index}")),
            );
            let again = stage(&mut report, &name, || job.run(runtime, &logs));
            if again
                .iter()
                .all(|outcome| outcome.verdict == Verdict::Passed)
            {
                report.outcomes[index].verdict = Verdict::Flaky;
            }
        }
    }
    // It stays if a test has left logs in it.
    let _ = std::fs::remove_dir(&options.logs);
    Ok(report)
}

fn on(runtime: Runtime, jobs: &[Job]) -> Vec<(Runtime, &Job)> {
    jobs.iter().map(|job| (runtime, job)).collect()
}

fn stage<Value>(report: &mut Report, name: &str, work: impl FnOnce() -> Value) -> Value {
    println!("\n== {name}");
    let start = Instant::now();
    let value = work();
    report
        .stages
        .push((name.to_owned(), start.elapsed().as_secs()));
    value
}
