//! Requests, under kube-apiserver's names and labels.

use std::cell::Cell;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use apiserver_auth::request_info::RequestInfo;
use apiserver_registry::Kind;
use keelson_process::metrics::{Buckets, Counters, Gauges, Held, Histograms};

const SECONDS: &[f64] = &[
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0,
    10.0, 15.0, 20.0, 30.0, 45.0, 60.0,
];
/// Each metric has a run of these.
const LABELS: &[&str] = &[
    "code",
    "component",
    "group",
    "version",
    "resource",
    "subresource",
    "scope",
    "verb",
    "dry_run",
];
const BUT_CODE: &[&str] = LABELS.split_at(1).1;
const BUT_DRY_RUN: &[&str] = LABELS.split_at(8).0;
const OF_TARGET: &[&str] = BUT_DRY_RUN.split_at(1).1;
/// The paths beside resources that have series of their own.
const PATHS: [&str; 6] = [
    "/healthz",
    "/livez",
    "/readyz",
    "/metrics",
    "/metrics/slis",
    "/version",
];

static TOTAL: Counters = Counters::new(
    "apiserver_request_total",
    "Requests that got a response",
    LABELS,
);
static DURATION: Histograms = Histograms::new(
    "apiserver_request_duration_seconds",
    "Latency of requests; for long-running ones, until they are set up",
    BUT_CODE,
    Buckets::Listed(SECONDS),
);
static OWN_DURATION: Histograms = Histograms::new(
    "apiserver_request_sli_duration_seconds",
    "Latency of requests, without webhooks and the queues of priority and fairness",
    OF_TARGET,
    Buckets::Listed(SECONDS.split_at(2).1),
);
static SIZES: Histograms = Histograms::new(
    "apiserver_response_sizes",
    "Bytes of the responses to reads",
    OF_TARGET,
    Buckets::Exponential(1000.0, 10.0, 7),
);
static TERMINATIONS: Counters = Counters::new(
    "apiserver_request_terminations_total",
    "Requests that the server ended to protect itself",
    BUT_DRY_RUN,
);
static LONG_RUNNING: Gauges = Gauges::new(
    "apiserver_longrunning_requests",
    "Open watches, logs, and other streams",
    OF_TARGET,
);
static IN_FLIGHT: Gauges = Gauges::new(
    "apiserver_current_inflight_requests",
    "Requests that are being executed",
    &["request_kind"],
);
static DEPRECATED: Gauges = Gauges::new(
    "apiserver_requested_deprecated_apis",
    "Deprecated APIs that were requested",
    &[
        "group",
        "version",
        "resource",
        "subresource",
        "removed_release",
    ],
);
static CERTIFICATES: Histograms = Histograms::new(
    "apiserver_client_certificate_expiration_seconds",
    "The remaining lifetime of the certificate of each request that has one",
    &[],
    Buckets::Listed(&[
        0.0, 1800.0, 3600.0, 7200.0, 21600.0, 43200.0, 86400.0, 172800.0, 345600.0, 604800.0,
        2592000.0, 7776000.0, 15552000.0, 31104000.0,
    ]),
);

tokio::task_local! {
    /// How long the present request has waited for others.
    static WAITED: Cell<Duration>;
}

/// What the metrics need of a request beside its [`RequestInfo`].
#[derive(Default)]
pub struct Measurement {
    pub is_dry_run: bool,
    pub is_apply: bool,
    /// It has reached its handler.
    pub was_executed: bool,
    pub timed_out: bool,
    pub waited: Duration,
    pub response_bytes: Option<u64>,
    long_running: Option<Held>,
}

/// Runs a request, and tells how much of its time [`waited`] was called for.
pub async fn with_waits<Output>(request: impl Future<Output = Output>) -> (Output, Duration) {
    WAITED
        .scope(Cell::default(), async {
            (request.await, WAITED.with(Cell::get))
        })
        .await
}

/// The present request has spent this time in a queue or at a webhook.
pub fn waited(time: Duration) {
    // The server's own requests are not measured.
    let _ = WAITED.try_with(|waited| waited.set(waited.get() + time));
}

pub fn in_flight(info: &RequestInfo<'_>) -> Option<Held> {
    let kind = if matches!(info.verb, "get" | "list") {
        "readOnly"
    } else {
        "mutating"
    };
    (!info.is_long_running()).then(|| IN_FLIGHT.hold(&[kind]))
}

/// `expires_at` is in milliseconds since the epoch.
pub fn certificate_was_used(expires_at: i64) {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    CERTIFICATES.observe(&[], expires_at as f64 / 1000.0 - now.as_secs_f64());
}

impl Measurement {
    /// `kind` is the one that the request names, if this server has it.
    pub fn record(
        &mut self,
        info: &RequestInfo<'_>,
        kind: Option<&Kind>,
        code: u16,
        taken: Duration,
    ) {
        let [group, version, resource, subresource] = target(info, kind, code);
        let status =
            http::StatusCode::from_u16(code).unwrap_or(http::StatusCode::INTERNAL_SERVER_ERROR);
        let (component, dry_run) = (
            if info.path.is_empty() {
                "apiserver"
            } else {
                ""
            },
            self.dry_run(),
        );
        let labels = [
            status.as_str(),
            component,
            group,
            version,
            resource,
            subresource,
            scope(info),
            self.verb(info),
            dry_run,
        ];
        TOTAL.inc(&labels);
        DURATION.time(&labels[1..], taken);
        if self.timed_out || (code == 429 && !self.was_executed) {
            TERMINATIONS.inc(&labels[..8]);
        }
        if !info.is_long_running() {
            OWN_DURATION.time(&labels[1..8], taken.saturating_sub(self.waited));
        } else if code < 300 {
            self.long_running = Some(LONG_RUNNING.hold(&labels[1..8]));
        }
        if let ("GET" | "LIST", Some(bytes)) = (labels[7], self.response_bytes) {
            SIZES.observe(&labels[1..8], bytes as f64);
        }
        if self.was_executed && kind.is_some_and(|kind| kind.deprecation.is_some()) {
            DEPRECATED.set(&[group, version, resource, subresource, ""], 1.0);
        }
    }

    fn dry_run(&self) -> &'static str {
        if self.is_dry_run { "All" } else { "" }
    }

    fn verb(&self, info: &RequestInfo<'_>) -> &'static str {
        match info.verb {
            "watch" => "WATCH",
            _ if info.is_long_running() => "CONNECT",
            "get" => "GET",
            "list" => "LIST",
            "create" | "post" => "POST",
            "update" | "put" => "PUT",
            "patch" if self.is_apply => "APPLY",
            "patch" => "PATCH",
            "delete" | "deletecollection" => "DELETE",
            _ => "other",
        }
    }
}

/// Group, version, resource and subresource, as far as they exist: a client must not be able to
/// make up series.
fn target<'a>(info: &RequestInfo<'a>, kind: Option<&Kind>, code: u16) -> [&'a str; 4] {
    let RequestInfo {
        group,
        version,
        resource,
        subresource,
        path,
        ..
    } = *info;
    match kind {
        _ if !path.is_empty() => ["", "", "", if PATHS.contains(&path) { path } else { "" }],
        Some(kind) if kind.find_subresource(subresource).is_some() => {
            [group, version, resource, subresource]
        }
        Some(_) => [group, version, resource, ""],
        // An extension API server has served it.
        None if code < 300 => [group, version, resource, ""],
        None => [""; 4],
    }
}

fn scope(info: &RequestInfo<'_>) -> &'static str {
    if !info.path.is_empty() {
        ""
    } else if info.verb == "create" || !info.name.is_empty() {
        "resource"
    } else if info.namespace.is_empty() {
        "cluster"
    } else {
        "namespace"
    }
}
