//! The gRPC listener: mutual TLS, for Keelson's own components. The same pipeline, and JSON inside
//! the messages.

mod accepted;
pub mod calls;
mod endpoints;
pub(super) mod received;
mod relay;
mod view;

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use accepted::Accepted;
use apiserver_pipeline::{BODY_LIMIT, Pipeline};
use calls::Calls;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt};
use keelson_grpc::api::api_server::ApiServer;
use keelson_grpc::endpoints::endpoints_server::EndpointsServer;
use keelson_process::identity::{self, ClientAuth, TlsFiles};
use keelson_process::{Shutdown, supervised};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tonic::transport::Server;

use super::gate::Gate;

/// Streams of one connection at once.
const STREAMS: u32 = 10_000;
/// Handshakes at once, and how long one may take.
const HANDSHAKES: usize = 4096;
const HANDSHAKE: Duration = Duration::from_secs(10);
/// A list can be larger than a request may.
const RESPONSE_LIMIT: usize = 1 << 30;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot listen for gRPC at {0}: {1}")]
    Bind(SocketAddr, std::io::Error),
    #[error("the TLS configuration of the gRPC port is not usable: {0}")]
    Tls(#[from] identity::Error),
}

/// Binds and serves in the background until the shutdown. Boxed, or the whole gRPC server would be
/// compiled in the crate that awaits it, after every change to a kind.
pub fn serve(
    address: SocketAddr,
    tls: &TlsFiles,
    gate: Arc<Gate>,
    shutdown: Shutdown,
) -> BoxFuture<'_, Result<SocketAddr, Error>> {
    Box::pin(bind_and_spawn(address, tls, gate, shutdown))
}

async fn bind_and_spawn(
    address: SocketAddr,
    tls: &TlsFiles,
    gate: Arc<Gate>,
    shutdown: Shutdown,
) -> Result<SocketAddr, Error> {
    let mut config = tls.server_config(ClientAuth::Required)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    let listener = TcpListener::bind(address)
        .await
        .map_err(|error| Error::Bind(address, error))?;
    let bound = listener
        .local_addr()
        .map_err(|error| Error::Bind(address, error))?;
    let (listener, config) = (Arc::new(listener), Arc::new(config));
    let endpoints = endpoints::Service::server(gate.pipeline.clone(), shutdown.clone());
    keelson_process::spawn(async move {
        let incoming = || secured(listener.clone(), config.clone(), gate.pipeline.clone());
        let serving = || serve_connections(incoming(), gate.clone(), endpoints.clone(), &shutdown);
        if let Err(error) = supervised!("grpc-listener", serving()).await {
            shutdown.fail(format!("the gRPC listener failed: {error}"));
        }
    });
    Ok(bound)
}

async fn serve_connections(
    incoming: impl Stream<Item = std::io::Result<Accepted>>,
    gate: Arc<Gate>,
    endpoints: EndpointsServer<endpoints::Service>,
    shutdown: &Shutdown,
) -> Result<(), tonic::transport::Error> {
    let service = ApiServer::new(Calls::new(gate.clone()))
        .max_decoding_message_size(2 * BODY_LIMIT)
        .max_encoding_message_size(RESPONSE_LIMIT);
    Server::builder()
        .max_concurrent_streams(STREAMS)
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(8 << 20)
        .http2_keepalive_interval(Some(Duration::from_secs(15)))
        .layer(tower::util::MapRequestLayer::new(accepted::with_addresses))
        .layer(tower::util::MapRequestLayer::new(move |request| {
            received::counted(&gate, request)
        }))
        .add_service(endpoints)
        .add_service(service)
        .serve_with_incoming_shutdown(incoming, shutdown.begun_owned())
        .await
}

/// Their events and responses go out at once. What the server's builder says of that does not hold
/// for a listener of our own.
fn connections(listener: Arc<TcpListener>) -> impl Stream<Item = std::io::Result<TcpStream>> {
    futures::stream::poll_fn(move |context| {
        let accepted = std::task::ready!(listener.poll_accept(context));
        Poll::Ready(Some(accepted.and_then(|(connection, _)| {
            connection.set_nodelay(true).map(|()| connection)
        })))
    })
}

/// Yields the accepted connections whose TLS handshake succeeds. tonic's own TLS would not pick up
/// a renewed certificate.
fn secured(
    listener: Arc<TcpListener>,
    config: Arc<rustls::ServerConfig>,
    pipeline: Arc<Pipeline>,
) -> impl Stream<Item = std::io::Result<Accepted>> {
    let acceptor = TlsAcceptor::from(config);
    let handshakes = connections(listener).map(move |connection| {
        let (acceptor, pipeline) = (acceptor.clone(), pipeline.clone());
        let accepted =
            async move { Accepted::new(acceptor.accept(connection?).await?, pipeline).await };
        async move { tokio::time::timeout(HANDSHAKE, accepted).await? }
    });
    handshakes.buffer_unordered(HANDSHAKES).filter(|shaken| {
        if let Err(error) = shaken {
            tracing::debug!(%error, "a handshake on the gRPC port failed");
        }
        std::future::ready(shaken.is_ok())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_do_not_wait_for_more_to_send() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("an address"))
            .await
            .expect("connected");
        let accepted = connections(listener.into())
            .next()
            .await
            .expect("a connection")
            .expect("accepted");
        assert!(accepted.nodelay().expect("an option"));
        drop(client);
    }
}
