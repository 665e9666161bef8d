//! The controllers of a cluster: what turns objects that say what should be into objects that make
//! it so.
//!
//! Each controller is a folder: pure planners (`plan` and its like), which decide from what was
//! observed and nothing else, and around them an event handler, which turns changes into keys, and
//! a reconciler, which runs the plan for a key and carries it out. They are grouped in `workloads`,
//! `network`, `volumes` and `cluster`. All run in the `framework` and read `objects`, and
//! `registry` lists them.
//!
//! One process of several runs the controllers: the one that holds the Lease. Every write depends
//! on the Lease still being held, so a leader that was replaced while it slept changes nothing.
#![forbid(unsafe_code)]

mod cluster;
mod error;
mod forecast;
mod framework;
mod network;
mod objects;
mod options;
mod registry;
mod volumes;
mod workloads;

use std::sync::Arc;
use std::time::Duration;

use keelson_client::{Client, leader};
use keelson_process::Process;
use keelson_process::identity::{ClientAuth, TlsFiles};

pub use error::Error;
use framework::context::Context;
use framework::telemetry::{self, Reconciliations};
pub use options::Options;
use registry::Prepared;

/// How often a starting process checks whether the API server is there yet.
const KNOCK: Duration = Duration::from_millis(100);

/// The process, here and not in `main.rs`: an async function is compiled in the crate that awaits
/// it.
pub fn process() -> std::process::ExitCode {
    let options: Options = keelson_process::configuration::parse();
    let telemetry = options.telemetry.clone();
    keelson_process::main("controllers", &telemetry, |process| run(options, process))
}

/// Runs the controllers until the process is asked to end. Having lost the Lease, it stands for
/// election again.
pub async fn run(options: Options, process: Process) -> Result<(), Error> {
    let mut prepared = registry::prepare(&options)?;
    serve_health(&options, &process).await?;
    let user_agent = format!("{}/{}", framework::FIELD_MANAGER, process.version);
    let client = Client::from_kubeconfig(&options.kubeconfig, &user_agent).map_err(|source| {
        Error::Kubeconfig {
            path: options.kubeconfig.clone(),
            source,
        }
    })?;
    keelson_client::questions::serve(&client, &process.shutdown, |(): &mut (), question| {
        forecast::reply(question)
    });
    let leading = telemetry::leading(&process.metrics);
    // Standing by is what a candidate is for: it is ready before it leads.
    process.health.check("process").set_ok();
    let reconciliations = Reconciliations::new(&process.metrics);
    let context = Context::new(
        process.clone(),
        client.clone(),
        process.shutdown.child(),
        reconciliations,
    );
    if !options.leader_election.leader_elect {
        leading.set(1);
        lead(context, prepared).await;
        return Ok(());
    }
    await_api_server(&client, &process).await;
    let mut candidate = leader::Candidate::new(&client, options.leader_election.for_host(&host()));
    while let Some(leadership) = candidate.lead(&process.shutdown).await {
        leading.set(1);
        lead(context.for_leadership(&leadership), prepared).await;
        leading.set(0);
        if process.shutdown.has_begun() {
            leadership.release().await;
            break;
        }
        tracing::warn!(
            "the controllers have stopped; keeping the caches and standing for election again"
        );
        prepared = registry::prepare(&options)?;
    }
    Ok(())
}

/// Waits until the API server responds at all. A candidate that fails to reach it waits for seconds
/// between its tries, which is right while others may lead, and a waste of time while a cluster
/// starts.
async fn await_api_server(client: &Client, process: &Process) {
    let mut told = false;
    loop {
        match framework::dynamic::discover(client).await {
            Err(error) if error.is_transport() => {
                if !std::mem::replace(&mut told, true) {
                    tracing::info!(%error, "waiting for the API server");
                }
            }
            _ => return,
        }
        tokio::select! {
            () = tokio::time::sleep(KNOCK) => {}
            () = process.shutdown.begun() => return,
        }
    }
}

/// Starts the controllers and waits for the end of the leadership.
async fn lead(context: Context, prepared: Prepared) {
    let context = Arc::new(context);
    let started = context.process.health.check("controllers");
    let start = async {
        context.catch_up().await;
        registry::start(&context, prepared).await;
    };
    let runs = context
        .shutdown
        .token()
        .run_until_cancelled(start)
        .await
        .is_some();
    // One that stands by is ready, too.
    started.set_ok();
    if !runs {
        return;
    }
    tracing::info!("the controllers run");
    context.shutdown.begun().await;
}

async fn serve_health(options: &Options, process: &Process) -> Result<(), Error> {
    let Some(address) = options.health_address() else {
        return Ok(());
    };
    let failed = |error: &dyn std::fmt::Display| Error::Health(format!("{address}: {error}"));
    let tls = match (&options.tls_cert_file, &options.tls_private_key_file) {
        (Some(certificate), Some(key)) => {
            let files = TlsFiles::new(certificate, certificate, key);
            Some(
                files
                    .server_config(ClientAuth::None)
                    .map_err(|error| failed(&error))?,
            )
        }
        _ => None,
    };
    process
        .health
        .serve(address, tls, process.shutdown.clone())
        .await
        .map_err(|error| failed(&error))?;
    Ok(())
}

fn host() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = name.trim();
    if name.is_empty() {
        "controllers".to_owned()
    } else {
        name.to_owned()
    }
}
