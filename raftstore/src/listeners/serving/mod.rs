//! One connection, served from its first byte to its last.
//!
//! Directly on HTTP/2 (the crate `h2`). Servers that could stand between have each call pass by
//! layers of futures, boxes and tables of headers, which took half of what a small call costs.

pub(super) mod body;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Poll, ready};

use body::{Incoming, handle, respond_with_message};
use bytes::Bytes;
use http::{Request, Response};
use keelson_process::Shutdown;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::Status;
use tonic::body::Body;

use super::connection::{Connection, Turns};
use super::keep_alive::KeepAlive;
use super::socket::Socket;
use crate::metrics::Metered;

const MAX_STREAMS: u32 = 20_000;
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;
/// The size limit for the headers of one request, after decompression.
const MAX_HEADER_BYTES: u32 = 16 << 10;

/// A call's response, on its way.
pub type Reply = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

/// Handles the calls of a listener.
pub trait Handler: Clone + Send + Sync + 'static {
    /// Its callers are clients, and not other members.
    const IS_FOR_CLIENTS: bool = false;

    /// Any call.
    fn handle(&self, request: Request<Incoming>) -> Reply;

    /// Serves a connection that did not begin with HTTP/2's first word.
    fn serve_line(
        self,
        stream: impl Socket,
        shutdown: Shutdown,
    ) -> impl Future<Output = ()> + Send {
        let _ = (stream, shutdown);
        async {}
    }

    /// How a frequent call is served, whose message came in one piece: spared everything that
    /// others may need.
    fn message_method(path: &str) -> Option<MessageMethod<Self>> {
        let _ = path;
        None
    }
}

/// From a message to one with its prefix, as it goes out.
pub type MessageMethod<Service> = fn(&Service, Bytes) -> MessageReply;

pub type MessageReply = Pin<Box<dyn Future<Output = Result<Bytes, Status>> + Send>>;

/// Serves the connection until it has ended.
pub async fn serve<Stream, Service>(stream: Stream, service: Service, shutdown: Shutdown)
where
    Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    Service: Handler,
{
    if let Err(error) = serve_until_its_end(stream, service, shutdown).await {
        tracing::debug!(%error, "a connection broke");
    }
}

async fn serve_until_its_end<Stream, Service>(
    stream: Stream,
    service: Service,
    shutdown: Shutdown,
) -> Result<(), h2::Error>
where
    Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    Service: Handler,
{
    let turns = Turns::default();
    let mut greeting = pin!(
        h2::server::Builder::new()
            .max_concurrent_streams(MAX_STREAMS)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(MAX_HEADER_BYTES)
            .handshake::<_, Bytes>(Connection::new(
                Metered::new(stream, Service::IS_FOR_CLIENTS),
                turns.clone()
            ))
    );
    let mut shutdown = pin!(shutdown.begun());
    let greeted = poll_fn(|context| {
        turns.begin();
        match shutdown.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(None),
            Poll::Pending => greeting.as_mut().poll(context).map(Some),
        }
    });
    let Some(greeted) = greeted.await else {
        return Ok(());
    };
    let mut connection = greeted?;
    let mut keep_alive = connection.ping_pong().map(KeepAlive::new);
    let mut is_ending = false;
    poll_fn(|context| {
        turns.begin();
        if !is_ending && shutdown.as_mut().poll(context).is_ready() {
            is_ending = true;
            connection.graceful_shutdown();
        }
        if let Some(keep_alive) = &mut keep_alive
            && let Poll::Ready(error) = keep_alive.poll_broken(turns.heard(), context)
        {
            return Poll::Ready(Err(error));
        }
        loop {
            let (request, respond) = match ready!(connection.poll_accept(context)) {
                Some(Ok(call)) => call,
                Some(Err(error)) => return Poll::Ready(Err(error)),
                None => return Poll::Ready(Ok(())),
            };
            let (head, body) = request.into_parts();
            let mut body = Incoming::new(body);
            // What a client has sent at once is all here.
            if let Some(method) = Service::message_method(head.uri.path())
                && let Some(message) = body.poll_message(context)
            {
                keelson_process::spawn(respond_with_message(method(&service, message), respond));
            } else {
                keelson_process::spawn(handle(
                    service.clone(),
                    Request::from_parts(head, body),
                    respond,
                ));
            }
        }
    })
    .await
}
