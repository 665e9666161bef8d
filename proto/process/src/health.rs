//! `/healthz`, `/livez`, `/readyz`, `/metrics` and `/metrics/slis`.
//!
//! A process is live while the work that waits in it makes progress; it is ready when each of its
//! named checks is, too. A check starts as failed ("not started yet"), so that nothing is ready by
//! having been forgotten.

mod indicators;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::RwLock;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::metrics::Metrics;
use crate::{Shutdown, liveness};

/// The health listener serves this many connections at once. Further ones wait in the kernel's
/// backlog.
const MAX_CONNECTIONS: usize = 64;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection to the health listener is closed after this time.
const MAX_CONNECTION_TIME: Duration = Duration::from_secs(60);
/// The name of the check for stalled work. All three endpoints have it, and list it only while it
/// fails.
const PROGRESS: &str = "progress";

/// The state of each readiness check by its name. An error holds the reason for the failure.
type Checks = Arc<RwLock<BTreeMap<String, Result<(), String>>>>;

/// Holds the process's readiness checks, and serves the health endpoints. It is cheap to clone.
#[derive(Clone)]
pub struct Health {
    checks: Checks,
    metrics: Metrics,
    tally: Arc<parking_lot::Mutex<indicators::Tally>>,
}

/// A handle that sets the state of one readiness check. The check keeps its last state when the
/// handle is dropped.
#[derive(Clone)]
pub struct HealthCheck {
    name: String,
    checks: Checks,
}

impl Health {
    pub fn new(metrics: Metrics) -> Self {
        Self {
            checks: Checks::default(),
            metrics,
            tally: Arc::default(),
        }
    }

    /// Adds a check by name; it fails until it is set.
    pub fn check(&self, name: impl Into<String>) -> HealthCheck {
        let name = name.into();
        self.checks
            .write()
            .insert(name.clone(), Err("not started yet".to_owned()));
        HealthCheck {
            name,
            checks: self.checks.clone(),
        }
    }

    /// Returns the name and the reason of each failing check.
    pub fn failures(&self) -> Vec<(String, String)> {
        let checks = self.checks.read();
        checks
            .iter()
            .filter_map(|(name, state)| Some((name.clone(), state.as_ref().err()?.clone())))
            .collect()
    }

    pub fn is_ready(&self) -> bool {
        self.checks.read().values().all(Result::is_ok)
    }

    /// Returns the response of `readyz`, `healthz` or `livez` in upstream's format. It lists the
    /// checks if `verbose` is set or one fails.
    pub fn report(&self, endpoint: &str, verbose: bool) -> (StatusCode, String) {
        self.report_without(endpoint, verbose, &[])
    }

    /// Works like [`Health::report`], but ignores the checks named in `excluded`.
    pub fn report_without(
        &self,
        endpoint: &str,
        verbose: bool,
        excluded: &[String],
    ) -> (StatusCode, String) {
        self.count(endpoint, excluded);
        let checks_progress = !excluded.iter().any(|name| name == PROGRESS);
        let stall = liveness::stall().filter(|stall| checks_progress && stall.is_failure());
        let checks = self.checks.read();
        let live_only = endpoint != "readyz";
        let ready = live_only
            || checks
                .iter()
                .all(|(name, state)| state.is_ok() || excluded.contains(name));
        let ready = ready && stall.is_none();
        if ready && !verbose {
            return (StatusCode::OK, "ok".to_owned());
        }
        let mut text = stall
            .map(|stall| format!("[-]{PROGRESS} failed: {stall}\n"))
            .unwrap_or_default();
        let ping = "ping".to_owned();
        let shown = checks
            .iter()
            .filter(|(name, _)| !live_only || excluded.contains(name));
        for (name, state) in [(&ping, &Ok(()))].into_iter().chain(shown) {
            let _ = match state {
                _ if excluded.contains(name) => writeln!(text, "[+]{name} excluded: ok"),
                Ok(()) => writeln!(text, "[+]{name} ok"),
                Err(reason) => writeln!(text, "[-]{name} failed: {reason}"),
            };
        }
        let unknown = excluded
            .iter()
            .filter(|name| **name != ping && *name != PROGRESS && !checks.contains_key(*name));
        let unknown: Vec<String> = unknown.map(|name| format!("{name:?}")).collect();
        if !unknown.is_empty() {
            let _ = writeln!(
                text,
                "warn: some health checks cannot be excluded: no matches for {}",
                unknown.join(",")
            );
        }
        let _ = writeln!(
            text,
            "{endpoint} check {}",
            if ready { "passed" } else { "failed" }
        );
        (
            if ready {
                StatusCode::OK
            } else {
                StatusCode::INTERNAL_SERVER_ERROR
            },
            text,
        )
    }

    /// Returns the response for a single check, as for `/readyz/NAME`, or `None` if there is no
    /// such check.
    pub fn report_one(&self, name: &str) -> Option<(StatusCode, String)> {
        if name == "ping" {
            return Some((StatusCode::OK, "ok".to_owned()));
        }
        Some(match self.checks.read().get(name)? {
            Ok(()) => (StatusCode::OK, "ok".to_owned()),
            Err(reason) => (
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("internal server error: {reason}\n"),
            ),
        })
    }

    /// Serves the endpoints at `address` until the shutdown, over TLS if a configuration is given.
    /// Returns the bound address at once; serving goes on in the background.
    #[crate::boxed]
    pub async fn serve(
        &self,
        address: SocketAddr,
        tls: Option<rustls::ServerConfig>,
        shutdown: Shutdown,
    ) -> std::io::Result<SocketAddr> {
        let listener = TcpListener::bind(address).await?;
        let bound = listener.local_addr()?;
        let acceptor = tls.map(|configuration| TlsAcceptor::from(Arc::new(configuration)));
        let health = self.clone();
        crate::spawn(async move {
            let slots = Arc::new(Semaphore::new(MAX_CONNECTIONS));
            crate::supervised!(
                "health-listener",
                health.accept(&listener, acceptor.as_ref(), &slots, &shutdown)
            )
            .await
        });
        Ok(bound)
    }

    /// Accepts connections until the shutdown, and serves each in a task that holds one of the
    /// slots.
    async fn accept(
        &self,
        listener: &TcpListener,
        acceptor: Option<&TlsAcceptor>,
        slots: &Arc<Semaphore>,
        shutdown: &Shutdown,
    ) {
        loop {
            let slot = slots
                .clone()
                .acquire_owned()
                .await
                .expect("the semaphore is never closed");
            let stream = tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => stream,
                    Err(error) => {
                        tracing::warn!(%error, "the health listener cannot accept a connection");
                        tokio::time::sleep(Duration::from_millis(100)).await;
                        continue;
                    }
                },
                () = shutdown.begun() => return,
            };
            let health = self.clone();
            let acceptor = acceptor.cloned();
            crate::spawn(async move {
                let _slot = slot;
                // A client that disconnects is no error of this process.
                let _ = tokio::time::timeout(
                    MAX_CONNECTION_TIME,
                    health.serve_connection(stream, acceptor),
                )
                .await;
            });
        }
    }

    /// Serves HTTP requests on one connection, after a TLS handshake if there is an acceptor.
    async fn serve_connection(
        self,
        stream: tokio::net::TcpStream,
        acceptor: Option<TlsAcceptor>,
    ) -> Result<(), crate::BoxError> {
        let service = service_fn(|request| {
            let response = self.respond(&request);
            async move { Ok::<_, !>(response) }
        });
        let mut http = hyper::server::conn::http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(16 * 1024);
        match acceptor {
            Some(acceptor) => {
                http.serve_connection(TokioIo::new(acceptor.accept(stream).await?), service)
                    .await?
            }
            None => http.serve_connection(TokioIo::new(stream), service).await?,
        }
        Ok(())
    }

    /// Routes a request to the health or metrics page that its path names.
    fn respond(&self, request: &Request<Incoming>) -> Response<String> {
        let verbose = request.uri().query().is_some_and(|query| {
            query
                .split('&')
                .any(|part| part == "verbose" || part.starts_with("verbose="))
        });
        let (code, text) = match (request.method(), request.uri().path()) {
            (&Method::GET | &Method::HEAD, "/healthz") => self.report("healthz", verbose),
            (&Method::GET | &Method::HEAD, "/livez") => self.report("livez", verbose),
            (&Method::GET | &Method::HEAD, "/readyz") => self.report("readyz", verbose),
            (&Method::GET | &Method::HEAD, "/metrics") => (StatusCode::OK, self.metrics.text()),
            (&Method::GET | &Method::HEAD, "/metrics/slis") => (StatusCode::OK, self.indicators()),
            _ => (
                StatusCode::NOT_FOUND,
                "not found: try /healthz, /livez, /readyz or /metrics\n".to_owned(),
            ),
        };
        Response::builder()
            .status(code)
            .header(http::header::CONTENT_TYPE, "text/plain; charset=utf-8")
            .body(text)
            .expect("a status and a constant header make a response")
    }
}

impl HealthCheck {
    pub fn set_ok(&self) {
        self.set(Ok(()));
    }

    pub fn set_failed(&self, reason: impl Into<String>) {
        self.set(Err(reason.into()));
    }

    fn set(&self, state: Result<(), String>) {
        self.checks.write().insert(self.name.clone(), state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_means_every_check_and_live_means_any_response() {
        let health = Health::new(Metrics::new("test"));
        let store = health.check("store");
        assert_eq!(
            health.report("readyz", false).0,
            StatusCode::INTERNAL_SERVER_ERROR
        );
        assert!(
            health
                .report("readyz", false)
                .1
                .contains("[-]store failed: not started yet")
        );
        assert_eq!(
            health.report("livez", false),
            (StatusCode::OK, "ok".to_owned())
        );
        assert_eq!(
            health
                .report_without("readyz", false, &["store".to_owned()])
                .0,
            StatusCode::OK
        );
        store.set_ok();
        assert_eq!(
            health.report("readyz", false),
            (StatusCode::OK, "ok".to_owned())
        );
        assert_eq!(
            health.report("readyz", true).1,
            "[+]ping ok\n[+]store ok\nreadyz check passed\n"
        );
    }
}
