//! One listener for two kinds of callers: the API server and other agents speak gRPC, everybody
//! else HTTP.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use http::{Request, Response, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use keelson_grpc::node::inspection_server::{self, InspectionServer};
use keelson_grpc::node::node_server::NodeServer;
use keelson_grpc::observation::observer_server::{self, ObserverServer};
use keelson_grpc::paths::node_paths_server::{self, NodePathsServer};
use keelson_grpc::volumes::moves_server::{self, MovesServer};
use keelson_grpc::volumes::volumes_server::{self, VolumesServer};
use keelson_process::identity::Identity;
use keelson_process::{BoxError, Shutdown};
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::Service as _;

use super::copier::PeerService;
use super::pages::Pages;
use super::service::NodeService;
use super::tls::{self, Connection};

/// Streams of one connection at once.
const STREAMS: u32 = 256;
/// What a client may send ahead of a process that does not read. A namespace may have hundreds of
/// streams.
const STREAM_WINDOW: u32 = 512 << 10;
const KEEP_ALIVE: Duration = Duration::from_secs(30);
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves until the process stops and those who are being served have gone.
pub async fn run(
    connections: impl Stream<Item = io::Result<Connection>>,
    service: NodeService,
    pages: Pages,
    shutdown: Shutdown,
) -> Result<(), BoxError> {
    let mut connections = std::pin::pin!(connections);
    let (service, pages) = (Arc::new(service), Arc::new(pages));
    let mut open = JoinSet::new();
    while let Some(connection) = connections.next().await {
        open.spawn(converse(
            connection?,
            service.clone(),
            pages.clone(),
            shutdown.clone(),
        ));
        while open.try_join_next().is_some() {}
    }
    while open.join_next().await.is_some() {}
    Ok(())
}

async fn converse(
    connection: Connection,
    service: Arc<NodeService>,
    pages: Arc<Pages>,
    shutdown: Shutdown,
) {
    let (peer, closing) = (connection.peer().cloned(), connection.closing());
    let response = service_fn(move |request| {
        let (service, pages, peer) = (service.clone(), pages.clone(), peer.clone());
        async move { Ok::<_, !>(respond(service, &pages, peer, request).await) }
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_concurrent_streams(STREAMS);
    builder.http2().initial_stream_window_size(STREAM_WINDOW);
    let conversation = builder.serve_connection(TokioIo::new(connection), response);
    let mut conversation = std::pin::pin!(conversation);
    // A caller that breaks off is its own affair.
    tokio::select! {
        _ = conversation.as_mut() => {}
        () = closing.cancelled() => {}
        () = shutdown.begun() => {
            conversation.as_mut().graceful_shutdown();
            let _ = conversation.await;
        }
    }
}

async fn respond(
    service: Arc<NodeService>,
    pages: &Pages,
    peer: Option<Identity>,
    request: Request<Incoming>,
) -> Response<Body> {
    let node = peer.as_ref().filter(|peer| {
        peer.organizations
            .iter()
            .any(|group| group == "system:nodes")
    });
    let node = node.and_then(|node| node.common_name.strip_prefix("system:node:"));
    if request
        .uri()
        .path()
        .starts_with(keelson_pushed_images::protocol::PREFIX)
    {
        let is_api_server = tls::only_api_servers(peer.as_ref()).is_ok();
        return Box::pin(super::images::respond(
            &service.context,
            is_api_server,
            node,
            request,
        ))
        .await;
    }
    let kind = request
        .headers()
        .get(header::CONTENT_TYPE)
        .map(http::HeaderValue::as_bytes)
        .unwrap_or_default();
    if !kind.starts_with(b"application/grpc") {
        let head = request.into_parts().0;
        let response = pages.respond(peer.as_ref(), &head).await;
        // In HTTP/2 hyper would send the body, and clients take that for a protocol error.
        return if head.method == http::Method::HEAD {
            response.map(|_| Body::empty())
        } else {
            response
        };
    }
    let name = request.uri().path().split('/').nth(1);
    if name == Some(moves_server::SERVICE_NAME)
        && let Some(caller) = node
    {
        let Ok(response) = MovesServer::new(PeerService {
            context: service.context.clone(),
            caller: caller.to_owned(),
        })
        .call(request)
        .await;
        return response;
    }
    match tls::only_api_servers(peer.as_ref()) {
        Err(status) => status.into_http(),
        Ok(()) => {
            let Ok(response) = match name {
                Some(inspection_server::SERVICE_NAME) => {
                    InspectionServer::from_arc(service).call(request).await
                }
                Some(observer_server::SERVICE_NAME) => {
                    ObserverServer::from_arc(service).call(request).await
                }
                Some(node_paths_server::SERVICE_NAME) => {
                    NodePathsServer::from_arc(service).call(request).await
                }
                Some(volumes_server::SERVICE_NAME) => {
                    VolumesServer::from_arc(service).call(request).await
                }
                _ => NodeServer::from_arc(service).call(request).await,
            };
            response
        }
    }
}
