//! A port at which Prometheus, from anywhere in the cluster, reads `/metrics` and `/metrics/slis`
//! with a bearer token.
//!
//! Health ports ask for no credentials, and so stay on loopback.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::BoxError;

/// The paths that every metrics port serves.
const PATHS: [&str; 2] = ["/metrics", "/metrics/slis"];
/// A metrics port serves this many connections at once, and closes further ones.
const MAX_CONNECTIONS: usize = 128;
const MAX_CONNECTIONS_PER_ADDRESS: usize = 8;
/// The time limit for a connection's one request, from the handshake to the end of the response.
const TIMEOUT: Duration = Duration::from_secs(15);

/// A status other than 200, and its text.
pub type Rejection = (StatusCode, String);

/// Authorizes scrapes of a metrics port, and renders its pages.
pub trait Target: Sync {
    /// Returns the page at `path`, if the owner of the token may `get` that non-resource URL.
    fn page(
        &self,
        path: &'static str,
        token: &str,
    ) -> impl Future<Output = Result<String, Rejection>> + Send;

    /// Returns a path that this target serves in addition to the usual two.
    fn own_path(&self) -> Option<&'static str> {
        None
    }
}

pub fn unauthorized() -> Rejection {
    (StatusCode::UNAUTHORIZED, "Unauthorized".to_owned())
}

pub fn forbidden(user: &str, path: &str) -> Rejection {
    (
        StatusCode::FORBIDDEN,
        format!("forbidden: User {user:?} cannot get path {path:?}"),
    )
}

/// Accepts connections and serves the target's metrics on them, until the future is dropped.
pub async fn serve(
    listener: &TcpListener,
    tls: Option<Arc<rustls::ServerConfig>>,
    target: &impl Target,
) {
    let acceptor = tls.map(TlsAcceptor::from);
    let (mut open, mut of_peer) = (FuturesUnordered::new(), HashMap::<IpAddr, usize>::new());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(peer) = open.next() => {
                of_peer.entry(peer).and_modify(|count| *count -= 1);
                of_peer.retain(|_, count| *count > 0);
                continue;
            }
        };
        let (stream, peer) = match accepted {
            Ok((stream, peer)) => (stream, peer.ip()),
            Err(error) => {
                tracing::warn!(%error, "the metrics listener cannot accept a connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if open.len() >= MAX_CONNECTIONS
            || of_peer
                .get(&peer)
                .is_some_and(|count| *count >= MAX_CONNECTIONS_PER_ADDRESS)
        {
            tracing::debug!(%peer, "too many connections to a metrics port");
            continue;
        }
        *of_peer.entry(peer).or_default() += 1;
        let served =
            tokio::time::timeout(TIMEOUT, serve_connection(stream, acceptor.clone(), target));
        open.push(async move {
            if let Ok(Err(error)) = served.await {
                tracing::debug!(%error, %peer, "a scrape broke off");
            }
            peer
        });
    }
}

async fn serve_connection(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    target: &impl Target,
) -> Result<(), BoxError> {
    let service = service_fn(|request| async move {
        let (code, text) = match page(request, target).await {
            Ok(page) => (StatusCode::OK, page),
            Err((code, why)) => (code, why + "\n"),
        };
        let response = Response::builder()
            .status(code)
            .header(header::CONTENT_TYPE, crate::metrics::CONTENT_TYPE);
        Ok::<_, !>(
            response
                .body(text)
                .expect("a status and a constant header make a response"),
        )
    });
    let mut http = hyper::server::conn::http1::Builder::new();
    http.keep_alive(false)
        .header_read_timeout(None)
        .max_buf_size(16 * 1024);
    match tls {
        Some(tls) => {
            http.serve_connection(TokioIo::new(tls.accept(stream).await?), service)
                .await?
        }
        None => http.serve_connection(TokioIo::new(stream), service).await?,
    }
    Ok(())
}

/// Checks a request's method and path, extracts its bearer token, and asks the target for the page.
async fn page(request: Request<Incoming>, target: &impl Target) -> Result<String, Rejection> {
    let (head, _) = request.into_parts();
    let mut paths = PATHS.into_iter().chain(target.own_path());
    let path = paths.find(|path| *path == head.uri.path() && head.method == Method::GET);
    let path = path.ok_or_else(|| {
        (
            StatusCode::NOT_FOUND,
            "not found: try /metrics or /metrics/slis".to_owned(),
        )
    })?;
    let credentials = head
        .headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok()?.split_once(' '));
    let token = credentials
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"))
        .map(|(_, token)| token.trim());
    target
        .page(
            path,
            token
                .filter(|token| !token.is_empty())
                .ok_or_else(unauthorized)?,
        )
        .await
}
