//! The agent's listener: logs, exec, attach, port-forward and usage for the API server by gRPC
//! (keelson.node.v1), and by HTTP what the node tells of itself, to whom the API server lets.

#![forbid(unsafe_code)]

mod copier;
pub mod cri;
mod exec;
mod guests;
mod images;
mod inspection;
mod log_format;
mod logs;
mod observer;
mod pages;
mod paths;
mod port_forward;
mod quota;
mod serve;
mod service;
mod tls;
pub mod usage;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use keelson_process::BoxError;
use keelson_process::identity::{self, ClientAuth, TlsFiles};
use nodeagent_pods::context::Context;
use nodeagent_pods::dispatcher::Directory;
use tokio::net::TcpListener;

use crate::usage::Meter;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot listen at {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: std::io::Error,
    },
    #[error(transparent)]
    Identity(#[from] identity::Error),
}

/// Opens the port; the future serves until the process stops. `traces` is the directory of the
/// agent's spans.
pub async fn open(
    context: Context,
    directory: Directory,
    meter: Arc<Meter>,
    address: SocketAddr,
    files: &TlsFiles,
    traces: Option<std::path::PathBuf>,
) -> Result<BoxFuture<'static, Result<(), BoxError>>, Error> {
    let mut configuration = files.server_config(ClientAuth::Optional)?;
    configuration.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let listener = TcpListener::bind(address)
        .await
        .map_err(|source| Error::Listen { address, source })?;
    let shutdown = context.process.shutdown.clone();
    let connections = tls::accept(listener, configuration, shutdown.clone());
    let pages = pages::Pages::new(context.clone(), directory.clone(), meter.clone(), traces);
    let service = service::NodeService {
        context,
        directory,
        meter,
        quota: quota::Quota::default(),
    };
    Ok(Box::pin(serve::run(connections, service, pages, shutdown)))
}
