//! Puts the gateway together and runs it until the process stops.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use keelson_client::Client;
use keelson_grpc::observation::{Observations, ObserveRequest, SOCKET};
use keelson_process::{Process, local_socket, supervised};
use prost::Message as _;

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
        process
            .health
            .serve(address, None, process.shutdown.clone())
            .await?;
    }
    let client = Client::from_kubeconfig(
        &options.kubeconfig,
        concat!("gateway/", keelson_process::version::number!()),
    )?
    .with_offline_cache(
        options.offline_cache_dir.as_deref(),
        &options.hostname_override,
        &process.shutdown,
    );
    let server = Server::new(&options, &process.metrics, process.shutdown.clone());
    let directory = options.runtime_dir.clone();
    tokio::select! {
        () = async { supervised!("observations", tell_errors(directory.as_deref(), &server)).await } => {}
        () = sync::run(&process, client, options, server.clone(), ready) => {}
        () = process.shutdown.begun() => {}
    }
    server.drain(DRAIN).await;
    Ok(())
}

/// For `keelson why`. It never ends.
async fn tell_errors(directory: Option<&Path>, server: &Server) {
    let Some(directory) = directory else {
        return std::future::pending().await;
    };
    let respond = async |request: Vec<u8>| {
        let namespace = ObserveRequest::decode(&request[..])
            .unwrap_or_default()
            .namespace;
        Observations {
            responses: server.observer.errors(&namespace),
            ..Observations::default()
        }
        .encode_to_vec()
    };
    local_socket::serve(&directory.join(SOCKET), respond).await;
}
