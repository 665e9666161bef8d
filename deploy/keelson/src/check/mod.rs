//! `keelson check`: evaluates this machine and its cluster against the CIS Kubernetes Benchmark.
//!
//! The numbers are the benchmark's, and the sentences are ours. Nothing is changed: the command
//! reads file modes, the arguments of the running processes and API objects, and sends requests
//! that the components should reject.

mod api_server;
mod control_plane;
mod files;
mod node;
mod objects;
mod probe;
mod process;
mod rbac;
mod report;
mod workloads;

use clap::Args;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{api, host};
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use objects::Objects;
use process::Processes;
use report::Report;
pub use report::{Outcome, Status, fail, not_applicable, pass, warn, worst};
use serde_json::json;

const BENCHMARK: &str = "CIS Kubernetes Benchmark 1.12";

#[derive(Args)]
#[group(id = "check")]
pub struct Options {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,

    /// Exit with an error on warnings too
    #[arg(long)]
    strict: bool,
}

pub async fn check(layout: &Layout, options: &Options) -> Result<()> {
    host::need_root()?;
    let cluster = Cluster::demand(layout)?;
    cluster
        .refuse_witness("the benchmark is for servers and workers; here, see `keelson doctor`")?;
    let processes = Processes::read(layout, &cluster)?;
    let mut report = Report::default();
    if cluster.is_server() {
        let objects = Objects::read(&api::client(layout)?).await?;
        files::control_plane(&mut report, layout, &cluster, &processes);
        api_server::evaluate(&mut report, layout, &processes, &objects).await;
        control_plane::evaluate(&mut report, layout, &processes).await;
        rbac::evaluate(&mut report, &objects);
        workloads::evaluate(&mut report, layout, &processes, &objects);
    }
    files::node(&mut report, layout, &processes);
    node::evaluate(&mut report, layout, &processes).await;
    report.sort();
    let named = cluster
        .settings
        .as_ref()
        .and_then(|settings| settings.file.clone());
    let drop_ins = named
        .unwrap_or_else(|| layout.config_file())
        .with_added_extension("d")
        .display()
        .to_string();
    for remediation in report
        .controls
        .iter_mut()
        .filter_map(|control| control.outcome.remediation.as_mut())
    {
        *remediation = remediation.replace(process::DROP_INS, &drop_ins);
    }

    let [passed, warned, failed, skipped] = [
        Status::Pass,
        Status::Warn,
        Status::Fail,
        Status::NotApplicable,
    ]
    .map(|status| report.count(status));
    if options.output == Format::Json {
        let summary =
            json!({ "pass": passed, "warn": warned, "fail": failed, "notApplicable": skipped });
        output::json(
            &json!({ "benchmark": BENCHMARK, "controls": report.controls, "summary": summary }),
        )?;
    } else {
        let scope = if cluster.is_server() {
            ""
        } else {
            " This is a worker: run the command on a server for the other sections."
        };
        let summary = format!(
            "{BENCHMARK}: {passed} pass, {warned} warn, {failed} fail, {skipped} not applicable.{scope}"
        );
        output::lines(report.lines().chain([String::new(), summary]))?;
    }
    match failed + if options.strict { warned } else { 0 } {
        0 => Ok(()),
        unmet => Err(Error::new(format!(
            "{unmet} control(s) of the benchmark are not met"
        ))),
    }
}
