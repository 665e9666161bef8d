//! What client-go counts of requests and work queues, under its names.

use std::time::Duration;

use keelson_grpc::api::Verb;
use keelson_process::metrics::{Buckets, Counter, Counters, Gauge, Gauges, Histogram, Histograms};

static REQUESTS: Counters = Counters::new(
    "rest_client_requests_total",
    "Requests to the API server",
    &["code", "host", "method"],
);
static REQUEST_SECONDS: Histograms = Histograms::new(
    "rest_client_request_duration_seconds",
    "Latency of requests to the API server",
    &["host", "verb"],
    Buckets::Listed(&[
        0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0,
    ]),
);

const NAME: &[&str] = &["name"];
const DECADES: Buckets =
    Buckets::Listed(&[1e-8, 1e-7, 1e-6, 1e-5, 1e-4, 1e-3, 0.01, 0.1, 1.0, 10.0]);
static ADDS: Counters = Counters::new(
    "workqueue_adds_total",
    "Keys that were added to a work queue",
    NAME,
);
static RETRIES: Counters = Counters::new(
    "workqueue_retries_total",
    "Keys that were added with a delay",
    NAME,
);
static DEPTH: Gauges = Gauges::new("workqueue_depth", "Keys that wait for a worker", NAME);
static WAITED: Histograms = Histograms::new(
    "workqueue_queue_duration_seconds",
    "How long a key waited for a worker",
    NAME,
    DECADES,
);
static WORKED: Histograms = Histograms::new(
    "workqueue_work_duration_seconds",
    "How long a key was worked on",
    NAME,
    DECADES,
);

/// A call, by the method and the code that it would have on the REST port. Without a code there was
/// no response.
pub(crate) fn called(server: &str, verb: Verb, code: Option<i32>, taken: Duration) {
    let host = server.split_once("://").map_or(server, |(_, host)| host);
    let method = match verb {
        Verb::Get | Verb::List | Verb::Unspecified => "GET",
        Verb::Create => "POST",
        Verb::Update => "PUT",
        Verb::Patch => "PATCH",
        Verb::Delete | Verb::DeleteCollection => "DELETE",
    };
    REQUESTS.inc(&[
        &code.map_or_else(|| "<error>".to_owned(), |code| code.to_string()),
        host,
        method,
    ]);
    REQUEST_SECONDS.time(&[host, method], taken);
}

/// The series of one work queue.
pub(crate) struct OfQueue {
    pub adds: Counter,
    pub retries: Counter,
    pub depth: Gauge,
    pub waited: Histogram,
    pub worked: Histogram,
}

impl OfQueue {
    pub fn named(name: &str) -> OfQueue {
        OfQueue {
            adds: ADDS.with(&[name]),
            retries: RETRIES.with(&[name]),
            depth: DEPTH.with(&[name]),
            waited: WAITED.with(&[name]),
            worked: WORKED.with(&[name]),
        }
    }
}
