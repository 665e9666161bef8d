//! A gRPC server for unary calls, on a socket in the file system.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tonic::Status;

use super::authority;
use super::client::short_path;

const MAX_CONNECTIONS: usize = 128;
const MAX_STREAMS: u32 = 16;
const MAX_REQUEST: usize = 64 * 1024;
/// A compression flag and a length stand before each message.
const PREFIX: usize = 5;
/// After an error of `accept`, which mostly means that the agent is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// Takes the path of a method and its encoded request, and returns the encoded response.
pub type Handler = Arc<dyn Fn(String, Bytes) -> BoxFuture<'static, Result<Vec<u8>, Status>> + Send + Sync>;

/// Listens at `name` in `directory`, in place of an earlier socket of that name.
pub fn listen(directory: &Path, name: &str) -> io::Result<UnixListener> {
    crate::untrusted::remove_tree(&directory.join(name))?;
    let (_file, short) = short_path(directory)?;
    UnixListener::bind(short.join(name))
}

pub async fn serve(listener: Arc<UnixListener>, handler: Handler) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => drop(connections.spawn(serve_connection(stream, handler.clone()))),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a plugin's connection");
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

pub fn decode<M: Message + Default>(request: Bytes) -> Result<M, Status> {
    M::decode(request).map_err(|error| Status::invalid_argument(error.to_string()))
}

async fn serve_connection(stream: UnixStream, handler: Handler) {
    let (from_client, to_client) = stream.into_split();
    let (relayed, to_server) = tokio::io::simplex(MAX_REQUEST);
    let service = hyper::service::service_fn(move |request| respond(request, handler.clone()));
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let transport = TokioIo::new(tokio::io::join(relayed, to_client));
    let connection = builder.max_concurrent_streams(MAX_STREAMS).serve_connection(transport, service);
    tokio::select! {
        _ = connection => {}
        Err(error) = authority::relay(from_client, to_server) => if error.kind() == io::ErrorKind::Other {
            tracing::warn!(%error, "closing a plugin's connection");
        },
    }
}

async fn respond(request: Request<Incoming>, handler: Handler) -> Result<Response<tonic::body::Body>, Infallible> {
    let method = request.uri().path().to_owned();
    let outcome = match Limited::new(request.into_body(), MAX_REQUEST).collect().await.map(|body| body.to_bytes()) {
        Ok(body) if body.len() >= PREFIX && body[0] == 0 => handler(method, body.slice(PREFIX..)).await,
        Ok(_) => Err(Status::unimplemented("a request must be one uncompressed message")),
        Err(error) => Err(Status::resource_exhausted(error.to_string())),
    };
    let message = match outcome {
        Ok(message) => message,
        Err(status) => return Ok(status.into_http()),
    };
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]);
    let body = Full::new(Bytes::from(frame)).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(tonic::body::Body::new(body));
    response.headers_mut().insert(http::header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
    Ok(response)
}
