//! Trace context: writes of traced kinds are spans, and what they write carries the span on.
//!
//! Other requests are not sampled; a trace is about one object's way through the cluster. In a
//! flood only some writes begin a trace, since more would push each other out of the span files
//! before anybody reads them.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use apiserver_cluster::request::Request;
use apiserver_registry::Verb;
use keelson_objects::status::StatusError;
use keelson_objects::value::equal;
use keelson_process::TokenBucket;
use parking_lot::Mutex;
use serde_json::Value;
use tracing::Span;

/// How many new traces may start in a burst. A write that continues a trace is not counted.
const NEW_TRACE_BURST: u32 = 2000;
/// Once the burst is used up, one new trace may start in each such interval.
const NEW_TRACE_INTERVAL: Duration = Duration::from_millis(10);

/// Starts a span for a write to a traced kind. Returns `None` for other requests, and if too many
/// new traces are starting.
pub(super) fn span(request: &Request) -> Option<Span> {
    let writes = matches!(
        request.verb,
        Verb::Create | Verb::Update | Verb::Patch | Verb::Delete
    );
    static NEW_TRACES: LazyLock<Mutex<TokenBucket<Instant>>> = LazyLock::new(Mutex::default);
    let is_sampled = || {
        request.traceparent.is_some()
            || NEW_TRACES
                .lock()
                .take(NEW_TRACE_BURST, NEW_TRACE_INTERVAL, Instant::now())
    };
    if !request.kind.traced || !writes || !is_sampled() {
        return None;
    }
    let span = keelson_process::traced!(
        "api request",
        verb = request.verb.name(),
        resource = %request.kind.resource,
        subresource = %request.subresource,
        namespace = %request.namespace,
        name = %request.name,
        user = %request.user.name,
    );
    if let Some(parent) = &request.traceparent {
        keelson_process::telemetry::set_parent(&span, parent);
    }
    Some(span)
}

/// Marks the span as failed, unless the error is a conflict: the client then reads the object again
/// and retries.
pub(super) fn record_failure(span: &Span, failure: &StatusError) {
    if !failure.is_conflict() {
        keelson_process::telemetry::mark_failed(span, &failure.status().message);
    }
}

/// Returns the traceparent to store with an object: this request's if the object is new or its spec
/// changed, otherwise the old one.
pub(super) fn traceparent_to_store(
    request: &Request,
    object: &Value,
    old: Option<&Value>,
    old_trace: Option<&str>,
) -> Option<String> {
    let can_change_spec = matches!(request.subresource.as_str(), "" | "scale");
    let starts_trace =
        old.is_none_or(|old| can_change_spec && !equal(&old["spec"], &object["spec"]));
    starts_trace
        .then(keelson_process::telemetry::current_traceparent)
        .flatten()
        .or_else(|| old_trace.map(str::to_owned))
}
