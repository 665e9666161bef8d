//! A connection of the REST listener, from its TLS handshake to its end, and what bounds it.
//!
//! hyper alone reads and writes while the connection speaks HTTP. After a response with the status
//! 101 it gives the stream back, and [`upgrade`](super::upgrade) carries the new protocol. All of
//! that is one task, so whatever ends the task ends the connection.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use http::{HeaderValue, Method, StatusCode, Version, header};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use keelson_objects::status::StatusError;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::task::AbortOnDropHandle;

use super::routes;
use super::routes::Router;
use crate::credentials;
use crate::encoding::form::Form;
use crate::encoding::respond;
use crate::messages::heads::{Meter, Metered};
use crate::messages::message::{Build, Client, Head, Response};
use crate::messages::upgrade::Upgrade;
use crate::messages::{heads, message};

/// As TLS names it (RFC 9113, section 3.2).
pub(crate) const HTTP_2: &[u8] = b"h2";
/// The size limit for a request's line and headers: upstream's `MaxHeaderBytes`.
const HEAD_BYTES: usize = 1 << 20;
/// Upstream does not count them, but the parser needs a number. Each group of an impersonated user
/// is a header.
const HEADERS: usize = 10_000;
/// What an HTTP/2 client may send before a handler has read it.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 2 << 20;
/// As long as client-go waits.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// From the handshake to the end of the first request's head.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Over HTTP/1.1 from a response to the end of the next head; over HTTP/2 until a ping, and again
/// until its acknowledgement. Longer than clients keep an idle connection, so that none sends a
/// request into a connection that is being closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// So long a connection that ends may take to bring its last bytes.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A client whose machine is gone is found out by the kernel's probes, after as many as it sends.
/// Upstream's server asks every three minutes; here a watch that nobody hears takes one of a
/// limited number of slots meanwhile.
const PROBE_EVERY: Duration = Duration::from_secs(15);

type Stream = Metered<TlsStream<TcpStream>>;

/// What the connections of one worker thread share.
pub(crate) struct Worker {
    acceptor: TlsAcceptor,
    router: Arc<Router>,
    large_heads: Arc<Semaphore>,
    http1: http1::Builder,
    http2: http2::Builder<SameThread>,
}

/// The streams of an HTTP/2 connection stay on its thread.
#[derive(Clone, Copy)]
struct SameThread;

impl<Task: Future<Output = ()> + 'static> hyper::rt::Executor<Task> for SameThread {
    fn execute(&self, task: Task) {
        tokio::task::spawn_local(task);
    }
}

struct Connection {
    worker: Rc<Worker>,
    client: Client,
    meter: Rc<RefCell<Meter>>,
    has_had_request: Cell<bool>,
    /// What follows HTTP, once a response has said so.
    upgrade: Cell<Option<Upgrade>>,
}

impl Worker {
    pub fn new(
        acceptor: TlsAcceptor,
        router: Arc<Router>,
        large_heads: Arc<Semaphore>,
    ) -> Rc<Worker> {
        let mut http1 = http1::Builder::new();
        http1
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT);
        http1
            .max_headers(HEADERS)
            .max_header_size(HEAD_BYTES)
            .max_buf_size(HEAD_BYTES);
        // A client that closes its sending side counts as disconnected, as for upstream's server.
        http1.half_close(false);
        let mut http2 = http2::Builder::new(SameThread);
        http2
            .timer(TokioTimer::new())
            .keep_alive_interval(IDLE_TIMEOUT)
            .keep_alive_timeout(IDLE_TIMEOUT);
        http2
            .max_concurrent_streams(router.gate.streams_per_connection)
            .max_header_list_size(HEAD_BYTES as u32);
        http2
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        Rc::new(Worker {
            acceptor,
            router,
            large_heads,
            http1,
            http2,
        })
    }

    /// Once `stopping` is ready, the requests that are under way are the last.
    pub async fn serve(self: Rc<Worker>, socket: TcpStream, stopping: impl Future<Output = ()>) {
        let probes = TcpKeepalive::new()
            .with_time(PROBE_EVERY)
            .with_interval(PROBE_EVERY);
        if let Err(error) = socket
            .set_nodelay(true)
            .and_then(|()| SockRef::from(&socket).set_tcp_keepalive(&probes))
        {
            tracing::debug!(%error, "a connection's options cannot be set");
        }
        // A listener on `::` sees IPv4 clients as `::ffff:a.b.c.d`.
        let address = socket
            .peer_addr()
            .ok()
            .map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()));
        let Ok(Ok(stream)) =
            Box::pin(timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(socket))).await
        else {
            return;
        };
        let client = Client {
            address,
            certificate: credentials::certificate_of(stream.get_ref().1),
        };
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(HTTP_2);
        let meter = Rc::new(RefCell::new(Meter::new(self.large_heads.clone(), is_http2)));
        let stream = Metered {
            stream,
            meter: meter.clone(),
        };
        let connection = Rc::new(Connection {
            worker: self,
            client,
            meter,
            has_had_request: Cell::new(false),
            upgrade: Cell::new(None),
        });
        // A task of its own, or each request and each event would poll all that is waited for here.
        let (finish, finishing) = oneshot::channel();
        let task = AbortOnDropHandle::new(match is_http2 {
            true => tokio::task::spawn_local(connection.clone().speak_http2(stream, finishing)),
            false => tokio::task::spawn_local(connection.clone().speak_http1(stream, finishing)),
        });
        tokio::select! {
            _ = task => {}
            () = connection.until_certificate_is_invalid() => {}
            () = connection.until_given_up(stopping, finish) => {}
        }
    }
}

impl Connection {
    async fn until_certificate_is_invalid(&self) {
        let Some(certificate) = &self.client.certificate else {
            return pending().await;
        };
        self.worker
            .router
            .gate
            .pipeline
            .authenticator
            .revocations
            .until_invalid(certificate)
            .await;
    }

    /// Asks the connection to finish when the listener stops or the first request is overdue.
    /// Returns if no request has come even then.
    async fn until_given_up(
        &self,
        stopping: impl Future<Output = ()>,
        finish: oneshot::Sender<()>,
    ) {
        let is_silent = async |time| {
            sleep(time).await;
            if self.has_had_request.get() {
                pending::<()>().await;
            }
        };
        tokio::select! {
            () = stopping => {}
            () = is_silent(FIRST_REQUEST_TIMEOUT) => {}
        }
        drop(finish);
        is_silent(DISCONNECT_TIMEOUT).await;
    }

    async fn speak_http1(self: Rc<Self>, stream: Stream, finishing: oneshot::Receiver<()>) {
        let mut http = self
            .worker
            .http1
            .serve_connection(TokioIo::new(stream), Service(self.clone()));
        let (ended, is_finishing) = tokio::select! {
            biased;
            ended = &mut http => (ended, false),
            _ = finishing => {
                std::pin::Pin::new(&mut http).graceful_shutdown();
                ((&mut http).await, true)
            }
        };
        // hyper has responded to a head that it could not parse. After any other error the client
        // must not see an orderly end.
        if ended.is_err_and(|error| !error.is_parse()) {
            return;
        }
        let http1::Parts { io, read_buf, .. } = http.into_parts();
        let (mut stream, early) = (io.into_inner().stream, Bytes::copy_from_slice(&read_buf));
        drop(read_buf);
        self.meter.borrow_mut().release();
        if let Some(upgrade) = self.upgrade.take() {
            Box::pin(upgrade.carry(&mut stream, early)).await;
        } else if is_finishing {
            // An idle client would keep the server from stopping.
            return;
        }
        // To close a socket with unread bytes resets it, and the client may then lose the last
        // response (RFC 9112, section 9.6).
        let closing = async {
            // It fails if hyper has done so already.
            let _ = stream.shutdown().await;
            tokio::io::copy(stream.get_mut().0, &mut tokio::io::sink()).await
        };
        let _ = timeout(DISCONNECT_TIMEOUT, closing).await;
    }

    async fn speak_http2(self: Rc<Self>, stream: Stream, finishing: oneshot::Receiver<()>) {
        let mut http = self
            .worker
            .http2
            .serve_connection(TokioIo::new(stream), Service(self.clone()));
        // A client that breaks off is its own affair.
        tokio::select! {
            biased;
            _ = &mut http => {}
            _ = finishing => {
                std::pin::Pin::new(&mut http).graceful_shutdown();
                let _ = http.await;
            }
        }
    }

    /// A request over HTTP/2 with a large head. That protocol does not count headers, and each
    /// stream holds its own.
    async fn handle_large(&self, mut head: Head, body: Incoming) -> Response {
        if head.headers.len() > HEADERS {
            let why = format!("a request may have {HEADERS} headers\n");
            return message::text(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, why);
        }
        head.permit = heads::Permit::take(&self.worker.large_heads);
        if head.permit.is_none() {
            let why = "too many requests with large headers, please try again later";
            return respond::error(&StatusError::too_many_requests(why, 1), Form::PLAIN);
        }
        routes::handle(&self.worker.router, head, body).await
    }
}

struct Service(Rc<Connection>);

impl hyper::service::Service<http::Request<Incoming>> for Service {
    type Response = Response;
    type Error = !;
    /// Boxed, so that a connection that waits, or carries a watch, has no room for a request.
    type Future = LocalBoxFuture<'static, Result<Response, !>>;

    fn call(&self, request: http::Request<Incoming>) -> Self::Future {
        let connection = self.0.clone();
        connection.has_had_request.set(true);
        let (
            http::request::Parts {
                method,
                uri,
                version,
                headers,
                ..
            },
            body,
        ) = request.into_parts();
        let under_way = connection.meter.borrow_mut().begin_request();
        let (client, permit) = (
            connection.client.clone(),
            connection.meter.borrow().permit(),
        );
        let head = Head {
            method,
            uri,
            version,
            headers,
            client,
            under_way,
            permit,
        };
        Box::pin(async move {
            let (wants_no_body, is_http2) =
                (head.method == Method::HEAD, version == Version::HTTP_2);
            let wants_upgrade = head.headers.contains_key(header::UPGRADE);
            // RFC 9112, section 3.2.
            if version == Version::HTTP_11 && head.headers.get_all(header::HOST).iter().count() != 1
            {
                let rejection = message::with_status(StatusCode::BAD_REQUEST)
                    .header(header::CONNECTION, "close");
                return Ok(rejection.bytes("a request needs exactly one Host header\n"));
            }
            let mut response = match is_http2 && heads::is_large(&head.headers) {
                true => Box::pin(connection.handle_large(head, body)).await,
                false => routes::handle(&connection.worker.router, head, body).await,
            };
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                connection.upgrade.set(Upgrade::take(&mut response));
                return Ok(response);
            }
            // Over HTTP/2 hyper would send it.
            if wants_no_body && let Some(length) = std::mem::take(response.body_mut()).length() {
                response
                    .headers_mut()
                    .entry(header::CONTENT_LENGTH)
                    .or_insert(length.into());
            }
            // What follows a refused upgrade must not be taken for requests: a proxy in front may
            // pass it on unchecked. And the permit for a large head is free again only when the
            // connection's buffer is.
            if !is_http2 && (wants_upgrade || connection.meter.borrow().has_permit()) {
                response
                    .headers_mut()
                    .insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response)
        })
    }
}
