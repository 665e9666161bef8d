//! A gRPC server on a socket in the file system.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, Stream, StreamExt as _};
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;

use super::authority;
use super::client::short_path;

const MAX_CONNECTIONS: usize = 128;
/// A client may hold many calls open, each of which waits for a container.
const MAX_STREAMS: u32 = 128;
const MAX_REQUEST: usize = 64 * 1024;
/// A compression flag and a length stand before each message.
const PREFIX: usize = 5;
/// After an error of `accept`, which mostly means that the agent is out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// Takes the path of a method and its encoded request, and returns the encoded response.
pub type Handler =
    Arc<dyn Fn(String, Bytes) -> BoxFuture<'static, Result<Vec<u8>, Status>> + Send + Sync>;

/// Takes a whole request, for calls that are not all unary.
pub type Responder =
    Arc<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Listens at `name` in `directory`, in place of an earlier socket of that name.
pub fn listen(directory: &Path, name: &str) -> io::Result<UnixListener> {
    nodeagent_host::untrusted::remove_tree(&directory.join(name))?;
    let (_file, short) = short_path(directory)?;
    UnixListener::bind(short.join(name))
}

pub async fn serve(listener: Arc<UnixListener>, handler: Handler) {
    serve_requests(
        listener,
        Arc::new(move |request| Box::pin(respond(request, handler.clone()))),
    )
    .await;
}

pub async fn serve_requests(listener: Arc<UnixListener>, responder: Responder) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                Ok((stream, _)) => drop(connections.spawn(serve_connection(stream, responder.clone()))),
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

async fn serve_connection(stream: UnixStream, responder: Responder) {
    let (from_client, to_client) = stream.into_split();
    let (to_server, relayed) = tokio_util::io::simplex::new(MAX_REQUEST);
    let service = hyper::service::service_fn(move |request| responder(request).map(Ok::<_, !>));
    let mut builder = http2::Builder::new(TokioExecutor::new());
    let transport = TokioIo::new(tokio::io::join(relayed, to_client));
    let connection = builder
        .max_concurrent_streams(MAX_STREAMS)
        .serve_connection(transport, service);
    tokio::select! {
        _ = connection => {}
        Err(error) = authority::relay(from_client, to_server) => if error.kind() == io::ErrorKind::Other {
            tracing::warn!(%error, "closing a plugin's connection");
        },
    }
}

/// To a unary call.
pub async fn respond(request: Request<Incoming>, handler: Handler) -> Response<Body> {
    let method = request.uri().path().to_owned();
    let outcome = match Limited::new(request.into_body(), MAX_REQUEST)
        .collect()
        .await
        .map(|body| body.to_bytes())
    {
        Ok(body) if body.len() >= PREFIX && body[0] == 0 => {
            handler(method, body.slice(PREFIX..)).await
        }
        Ok(_) => Err(Status::unimplemented(
            "a request must be one uncompressed message",
        )),
        Err(error) => Err(Status::resource_exhausted(error.to_string())),
    };
    outcome.map_or_else(Status::into_http, |message| {
        stream(futures::stream::iter([message]))
    })
}

/// A response of any number of encoded messages.
pub fn stream(messages: impl Stream<Item = Vec<u8>> + Send + 'static) -> Response<Body> {
    let frames = messages.map(|message| {
        let frame = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        Ok::<_, !>(Frame::data(Bytes::from(frame)))
    });
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]);
    let body = StreamBody::new(frames).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response = Response::new(Body::new(body));
    response.headers_mut().insert(
        http::header::CONTENT_TYPE,
        tonic::metadata::GRPC_CONTENT_TYPE,
    );
    response
}
