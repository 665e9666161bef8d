//! Puts the gateway together and runs it until the process stops.

use std::net::SocketAddr;
use std::time::Duration;

use keelson_client::Client;
use keelson_process::Process;

use crate::serve::Server;
use crate::{Options, sync};

/// For requests in flight when the process stops. New connections wait meanwhile, so it is short.
const DRAIN: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error(transparent)]
    Client(#[from] keelson_client::Error),
    #[error("cannot serve health: {0}")]
    Health(#[from] std::io::Error),
}

pub async fn run(options: Options, process: Process) -> Result<(), Error> {
    if !options.enabled {
        tracing::info!("the gateway is switched off by --enabled=false");
        return Ok(());
    }
    let ready = process.health.check("routes");
    if options.healthz_port != 0 {
        let address = SocketAddr::new(options.healthz_bind_address, options.healthz_port);
        process.health.serve(address, None, process.shutdown.clone()).await?;
    }
    let client = Client::from_kubeconfig(&options.kubeconfig, concat!("gateway/", env!("CARGO_PKG_VERSION")))?;
    let server = Server::new(&options, &process.metrics, process.shutdown.clone());
    tokio::select! {
        () = sync::run(&process, client, options, server.clone(), ready) => {}
        () = process.shutdown.begun() => {}
    }
    server.drain(DRAIN).await;
    Ok(())
}
