//! The access log, metrics, trace spans and recent errors of requests.

use std::collections::HashSet;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, Version};
use keelson_grpc::observation::Response;
use keelson_grpc::observation::response::Reason;
use keelson_process::metrics::Metrics;
use keelson_process::{telemetry, traced};
use keelson_routing::meta::Origin;
use keelson_routing::rule::Protocol;
use keelson_routing::table::Table;
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use serde::Serialize;
use tokio::time::Instant;
use tracing::Span;

use super::errors::{self, Errors};
use crate::Options;

/// As nginx logs a request whose client left before the response.
const CANCELLED: u16 = 499;
const CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
const SECONDS: [f64; 10] = [0.001, 0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0];
/// Lines are written in batches. More than this are dropped and counted: a slow disk must not hold
/// up requests.
const LOG_BYTES: usize = 2 << 20;
const LOG_DELAY: Duration = Duration::from_millis(50);
const MAX_LOGGED_LENGTH: usize = 1024;

/// What is known of a request and its response.
pub struct Exchange {
    pub started: Instant,
    pub client: IpAddr,
    pub authority: Option<HeaderValue>,
    pub origin: Option<Arc<Origin>>,
    pub endpoint: Option<SocketAddr>,
    /// What the endpoint is sent.
    pub protocol: Protocol,
    pub retries: usize,
    pub status: Option<StatusCode>,
    /// The size of the response body.
    pub bytes: u64,
    pub error: Option<&'static str>,
    pub reason: Reason,
    /// The response redirects to the URL that was asked for.
    is_loop: bool,
    pub version: Version,
    method: Method,
    uri: Uri,
    span: Span,
}

impl Exchange {
    pub fn new<B>(client: IpAddr, request: &Request<B>) -> Exchange {
        Exchange {
            started: Instant::now(),
            client,
            authority: None,
            origin: None,
            endpoint: None,
            protocol: Protocol::default(),
            retries: 0,
            status: None,
            bytes: 0,
            error: None,
            reason: Reason::Other,
            is_loop: false,
            method: request.method().clone(),
            uri: request.uri().clone(),
            version: request.version(),
            span: Span::none(),
        }
    }

    pub fn responded<B>(&mut self, response: &http::Response<B>, is_tls: bool) {
        self.status = Some(response.status());
        // After a POST, or with a new cookie, the same URL gets another response.
        if response.status().is_redirection()
            && self.method == Method::GET
            && !response.headers().contains_key("set-cookie")
        {
            let location = response
                .headers()
                .get("location")
                .and_then(|it| it.to_str().ok())
                .unwrap_or_default();
            let rest = location.strip_prefix(if is_tls { "https://" } else { "http://" });
            let path = rest
                .and_then(|rest| rest.strip_prefix(self.host()))
                .unwrap_or(location);
            self.is_loop = self.uri.path_and_query().is_some_and(|asked| asked == path);
        }
    }

    fn host(&self) -> &str {
        shortened(
            self.authority
                .as_ref()
                .and_then(|authority| authority.to_str().ok())
                .unwrap_or_default(),
        )
    }
}

fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_LOGGED_LENGTH)]
}

/// It has no query, which often holds secrets.
#[derive(Serialize)]
struct Line<'a> {
    time: jiff::Timestamp,
    client: IpAddr,
    method: &'a str,
    host: &'a str,
    path: &'a str,
    protocol: &'static str,
    status: u16,
    bytes: u64,
    seconds: f64,
    kind: Option<&'static str>,
    namespace: Option<&'a str>,
    name: Option<&'a str>,
    endpoint: Option<SocketAddr>,
    retries: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'static str>,
}

/// The object whose rule took a request, and the class of the response's status.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Labels(Option<Arc<Origin>>, Option<&'static str>);

impl EncodeLabelSet for Labels {
    fn encode(&self, encoder: &mut LabelSetEncoder) -> std::fmt::Result {
        let origin = self
            .0
            .as_ref()
            .map(|it| [it.kind.name(), &it.key.namespace, &it.key.name])
            .unwrap_or_default();
        let labels = ["kind", "namespace", "name"]
            .into_iter()
            .zip(origin)
            .chain(self.1.map(|class| ("code", class)));
        labels.collect::<Vec<_>>().encode(encoder)
    }
}

pub struct Observer {
    requests: Family<Labels, Counter>,
    seconds: Family<Labels, Histogram>,
    retries: Counter,
    connections: Gauge,
    closed: Family<[(&'static str, &'static str); 1], Counter>,
    dropped: Family<[(&'static str, &'static str); 1], Counter>,
    dropped_lines: Counter,
    errors: Errors,
    /// The objects in the table, and those that left with its last change: their requests may not
    /// have ended yet.
    origins: Mutex<[HashSet<Arc<Origin>>; 2]>,
    /// None if the access log is off.
    log: Option<Mutex<Log>>,
    /// None if spans go nowhere.
    trace_ratio: Option<f64>,
}

#[derive(Default)]
struct Log {
    lines: Vec<u8>,
    has_writer: bool,
}

/// Counts an open connection until it is dropped.
pub struct Counted(Gauge);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Observer {
    pub fn new(options: &Options, metrics: &Metrics) -> Observer {
        let seconds: Family<Labels, Histogram> =
            Family::new_with_constructor(|| Histogram::new(SECONDS));
        let has_traces =
            options.telemetry().otlp_endpoint.is_some() || options.telemetry().trace_dir.is_some();
        Observer {
            requests: metrics.register(
                "requests",
                "Number of requests, by route and class of status",
                Family::default(),
            ),
            seconds: metrics.register(
                "request_seconds",
                "Time from a request's headers to its response's end",
                seconds,
            ),
            retries: metrics.register(
                "retries",
                "Number of times that a request was tried again",
                Counter::default(),
            ),
            connections: metrics.register(
                "connections",
                "Number of open connections from clients",
                Gauge::default(),
            ),
            closed: metrics.register(
                "connections_closed",
                "Number of connections closed early, by reason",
                Family::default(),
            ),
            dropped: metrics.register(
                "dropped",
                "Number of mirrored requests and UDP datagrams that were not delivered, by kind",
                Family::default(),
            ),
            dropped_lines: metrics.register(
                "access_log_dropped",
                "Number of requests not logged",
                Counter::default(),
            ),
            errors: Errors::default(),
            origins: Mutex::default(),
            log: options.access_log.then(Mutex::default),
            trace_ratio: has_traces.then_some(options.trace_ratio),
        }
    }

    pub fn connection(&self) -> Counted {
        self.connections.inc();
        Counted(self.connections.clone())
    }

    pub fn closed(&self, reason: &'static str) {
        self.closed.get_or_create(&[("reason", reason)]).inc();
    }

    pub fn dropped(&self, kind: &'static str) {
        self.dropped.get_or_create(&[("kind", kind)]).inc();
    }

    /// Returns the recent errors of a namespace, or of all namespaces if `namespace` is empty.
    pub fn errors(&self, namespace: &str) -> Vec<Response> {
        self.errors.of(namespace, |origin| {
            self.requests
                .get(&Labels(Some(origin.clone()), Some("2xx")))
                .is_some()
        })
    }

    /// Removes the series of objects that are gone.
    pub fn keep(&self, table: &Table) {
        let present: HashSet<Arc<Origin>> = table.rules().map(|rule| rule.origin.clone()).collect();
        let [before, left] = &mut *self.origins.lock();
        let gone: HashSet<Arc<Origin>> = before.difference(&present).cloned().collect();
        for origin in gone.iter().chain(left.difference(&present)) {
            self.seconds.remove(&Labels(Some(origin.clone()), None));
            for class in CLASSES {
                self.requests
                    .remove(&Labels(Some(origin.clone()), Some(class)));
            }
        }
        (*before, *left) = (present, gone);
    }

    /// Starts a span if the client's trace is sampled, or by chance if it has none, and names it to
    /// the backend.
    pub fn trace(&self, exchange: &mut Exchange, headers: &mut HeaderMap) {
        let Some(ratio) = self.trace_ratio else {
            return;
        };
        let parent = headers
            .get("traceparent")
            .and_then(|parent| parent.to_str().ok());
        let is_sampled = |parent: &str| parent.ends_with(['1', '3', '5', '7', '9', 'b', 'd', 'f']);
        if !parent.map_or_else(|| rand::random::<f64>() < ratio, is_sampled) {
            return;
        }
        let span = traced!(
            "gateway request",
            otel.kind = "server",
            http.request.method = shortened(exchange.method.as_str()),
            server.address = exchange.host(),
            url.path = shortened(exchange.uri.path()),
            http.response.status_code = tracing::field::Empty,
        );
        telemetry::set_parent(&span, parent.unwrap_or_default());
        if let Some(own) = telemetry::traceparent_of(&span).and_then(|own| own.try_into().ok()) {
            headers.insert("traceparent", own);
        }
        exchange.span = span;
    }

    pub fn finished(self: &Arc<Self>, exchange: &Exchange) {
        let (status, elapsed) = (
            exchange.status.map_or(CANCELLED, |it| it.as_u16()),
            exchange.started.elapsed(),
        );
        let mut labels = Labels(exchange.origin.clone(), None);
        self.seconds
            .get_or_create(&labels)
            .observe(elapsed.as_secs_f64());
        labels.1 = Some(CLASSES[usize::from(status / 100).clamp(1, 5) - 1]);
        self.requests.get_or_create(&labels).inc();
        self.retries.inc_by(exchange.retries as u64);
        exchange
            .span
            .record("http.response.status_code", i64::from(status));
        // A server that expects TLS responds to plain HTTP with 400.
        if exchange.error.is_some() || exchange.is_loop || matches!(status, 400 | 404) {
            let Exchange {
                error,
                reason,
                protocol,
                endpoint,
                ..
            } = *exchange;
            let kind = errors::Kind {
                origin: labels.0,
                status,
                error,
                reason,
                protocol,
            };
            self.errors
                .note(kind, (exchange.host(), exchange.uri.path()), endpoint);
        }
        let Some(log) = &self.log else { return };
        let origin = exchange.origin.as_deref();
        let line = Line {
            time: jiff::Timestamp::now(),
            client: exchange.client,
            method: shortened(exchange.method.as_str()),
            host: exchange.host(),
            path: shortened(exchange.uri.path()),
            protocol: match exchange.version {
                Version::HTTP_2 => "HTTP/2",
                Version::HTTP_10 => "HTTP/1.0",
                _ => "HTTP/1.1",
            },
            status,
            bytes: exchange.bytes,
            seconds: elapsed.as_micros() as f64 / 1e6,
            kind: origin.map(|origin| origin.kind.name()),
            namespace: origin.map(|origin| &*origin.key.namespace),
            name: origin.map(|origin| &*origin.key.name),
            endpoint: exchange.endpoint,
            retries: exchange.retries,
            error: exchange.error,
        };
        let mut log = log.lock();
        if log.lines.len() >= LOG_BYTES || serde_json::to_writer(&mut log.lines, &line).is_err() {
            self.dropped_lines.inc();
            return;
        }
        log.lines.push(b'\n');
        if let (false, Ok(runtime)) = (log.has_writer, tokio::runtime::Handle::try_current()) {
            log.has_writer = true;
            let observer = self.clone();
            keelson_process::spawn_on(&runtime, async move {
                keelson_process::supervised!("access-log", observer.write()).await
            });
        }
    }

    /// Runs while there are lines.
    async fn write(&self) {
        while let Some(log) = &self.log {
            tokio::time::sleep(LOG_DELAY).await;
            self.flush().await;
            let mut log = log.lock();
            log.has_writer = !log.lines.is_empty();
            if !log.has_writer {
                return;
            }
        }
    }

    pub async fn flush(&self) {
        let Some(lines) = self
            .log
            .as_ref()
            .map(|log| std::mem::take(&mut log.lock().lines))
        else {
            return;
        };
        let dropped = self.dropped_lines.clone();
        let write = move || {
            if std::io::stdout().write_all(&lines).is_err() {
                dropped.inc_by(lines.iter().filter(|byte| **byte == b'\n').count() as u64);
            }
        };
        // It fails only while the runtime ends.
        let _ = keelson_process::spawn_blocking(write).await;
    }
}
