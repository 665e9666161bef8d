//! An HTTP server on 127.0.0.1 that lends the caller's rights to one other program: a browser, or
//! the command of `keelson at`.
//!
//! Every local user and every web page can reach the port, so whatever uses those rights must show
//! the [`Listener::token`].

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::{HeaderMap, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use keelson_terminal::{Error, Result};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const CONNECTIONS: usize = 256;
/// For a TLS handshake, and for the head of a request.
const TIMEOUT: Duration = Duration::from_secs(30);

pub type Response = hyper::Response<UnsyncBoxBody<Bytes, io::Error>>;

pub struct Listener {
    socket: TcpListener,
    pub address: SocketAddr,
    pub token: String,
}

impl Listener {
    /// Port 0 is any free one.
    pub async fn bind(port: u16) -> Result<Listener> {
        let failed = |error| Error::tried(format!("listen on 127.0.0.1:{port}"), error);
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .await
            .map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        Ok(Listener {
            socket,
            address,
            token: hex::encode(rand::random::<[u8; 24]>()),
        })
    }

    pub fn has_token(&self, headers: &HeaderMap) -> bool {
        let shown = headers
            .get(header::AUTHORIZATION)
            .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
        aws_lc_rs::constant_time::verify_slices_are_equal(
            shown.unwrap_or_default(),
            self.token.as_bytes(),
        )
        .is_ok()
    }

    /// Serves until it is dropped.
    pub async fn serve(
        &self,
        tls: Option<TlsAcceptor>,
        respond: impl AsyncFn(Request<Incoming>) -> Response,
    ) {
        let accepted = futures::stream::repeat(()).then(|()| self.socket.accept());
        let each =
            accepted.for_each_concurrent(CONNECTIONS, async |accepted| match (accepted, &tls) {
                // Out of file descriptors, most likely.
                (Err(_), _) => tokio::time::sleep(Duration::from_millis(100)).await,
                (Ok((stream, _)), tls) => {
                    let _ = stream.set_nodelay(true);
                    let Some(tls) = tls else {
                        return connection(Box::new(stream), &respond).await;
                    };
                    if let Ok(Ok(stream)) = tokio::time::timeout(TIMEOUT, tls.accept(stream)).await
                    {
                        connection(Box::new(stream), &respond).await;
                    }
                }
            });
        each.await;
    }
}

trait Io: AsyncRead + AsyncWrite + Unpin {}

impl<Stream: AsyncRead + AsyncWrite + Unpin> Io for Stream {}

async fn connection(stream: Box<dyn Io>, respond: &impl AsyncFn(Request<Incoming>) -> Response) {
    let service =
        hyper::service::service_fn(|request| async { Ok::<_, !>(respond(request).await) });
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(TIMEOUT);
    // A client that leaves in the middle of a response is no error of ours.
    let _ = builder
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

/// Whether the path that is checked here is the one that the API server will see: URL libraries
/// resolve dots and backslashes.
pub fn is_plain(path: &str) -> bool {
    let path = path.to_ascii_lowercase().replace("%2e", ".");
    !path.contains('\\')
        && !path.contains("%2f")
        && path
            .split('/')
            .all(|segment| !matches!(segment, "." | ".."))
}

pub fn whole(code: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(
        Full::new(body.into())
            .map_err(|never| match never {})
            .boxed_unsync(),
    );
    *response.status_mut() = code;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

pub fn streamed(body: impl Stream<Item = io::Result<Bytes>> + Send + 'static) -> Response {
    Response::new(StreamBody::new(body.map_ok(Frame::data)).boxed_unsync())
}

/// A Status, as the API server would send it.
pub fn failure(code: StatusCode, message: impl std::fmt::Display) -> Response {
    let reason = code.canonical_reason().unwrap_or_default().replace(' ', "");
    let status = serde_json::json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code.as_u16(), "reason": reason, "message": message.to_string(),
    });
    whole(code, "application/json", status.to_string())
}

/// The API server's response, with those of its headers that are named.
pub fn passed_on(sent: Result<reqwest::Response>, names: &[HeaderName]) -> Response {
    let upstream = match sent {
        Ok(upstream) => upstream,
        Err(error) => return failure(StatusCode::BAD_GATEWAY, error),
    };
    let (code, mut headers) = (upstream.status(), HeaderMap::new());
    for (name, value) in upstream
        .headers()
        .iter()
        .filter(|(name, _)| names.contains(name))
    {
        headers.append(name, value.clone());
    }
    let mut response = streamed(upstream.bytes_stream().map_err(io::Error::other));
    (*response.status_mut(), *response.headers_mut()) = (code, headers);
    response
}
