//! The tunnel process of a node: a WireGuard mesh that carries the traffic of pods and Services.
//! README.md has the design.
//!
//! It runs from the agent's binary, but as a process of its own, so that traffic goes on while the
//! agent restarts.

mod device;
mod filter;
mod keys;
mod links;
mod members;
mod membership;
mod mesh;
mod options;
mod path;
mod peer;
mod probe;
mod relay;
mod routes;
pub mod strangers;
mod transport;

use std::net::Ipv4Addr;
use std::process::ExitCode;

use keelson_client::Client;
use keelson_files::{Durable, Volatile};
use keelson_process::{BoxError, Process, configuration, supervised, version};
use tokio::sync::watch;

use crate::membership::Membership;
use crate::mesh::Mesh;
use crate::options::Options;

/// Runs the tunnel process, if the command line asks for it.
pub fn if_asked() -> Option<ExitCode> {
    let arguments = Vec::from_iter(std::env::args_os().skip(1));
    arguments
        .first()
        .filter(|first| *first == keelson_mesh::PROCESS)?;
    let options: Options =
        configuration::parse_from(arguments).unwrap_or_else(|error| error.exit());
    Some(keelson_process::main(
        keelson_mesh::PROCESS,
        &options.telemetry,
        |process| run(&options, process),
    ))
}

/// Runs the tunnel. When it ends, the device, the routes and the filter stay in the kernel, so that
/// nothing is sent unencrypted afterwards.
async fn run(options: &Options, process: Process) -> Result<(), BoxError> {
    let configured = process.health.check("configured");
    if options.healthz_port != 0 {
        process
            .health
            .serve(
                (Ipv4Addr::LOCALHOST, options.healthz_port).into(),
                None,
                process.shutdown.clone(),
            )
            .await?;
    }
    Volatile.create_directory(&keelson_mesh::directory(&options.runtime_dir), 0o700)?;
    if let Some(Err(error)) = options
        .offline_cache_dir
        .as_ref()
        .map(|cache| Durable.create_directory(cache, 0o700))
    {
        tracing::error!(%error, "after a reboot, the tunnel will need the API server");
    }
    let client =
        Client::from_kubeconfig(&options.kubeconfig, concat!("tunnel/", version::number!()))?;
    let (publisher, mut view) = watch::channel(None);
    let mut membership = Membership::start(options, client, &process.shutdown, publisher);
    let mut mesh = Mesh::open(options).await?;
    tokio::select! {
        ended = supervised!("membership", membership.follow()) => ended,
        ended = supervised!("mesh", mesh.run(&mut view, &configured)) => ended,
        () = process.shutdown.begun() => Ok(()),
    }
}
