//! Trace context: writes of traced kinds are spans, and what they write carries the span on.
//!
//! Other requests are not sampled; a trace is about one object's way through the cluster. In a flood only some writes begin a
//! trace, since more would push each other out of the span files before anybody reads them.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use keelson_objects::{status::StatusError, value::equal};
use keelson_process::TokenBucket;
use parking_lot::Mutex;
use serde_json::Value;
use tracing::Span;

use super::Request;
use crate::registry::Verb;

/// Traces that begin at once, and then one in each interval. A write that continues a trace is not counted.
const BURST: u32 = 2000;
const INTERVAL: Duration = Duration::from_millis(10);

/// The span of a request that is part of an object's story.
pub(super) fn span(request: &Request) -> Option<Span> {
    let writes = matches!(request.verb, Verb::Create | Verb::Update | Verb::Patch | Verb::Delete);
    static BEGUN: LazyLock<Mutex<TokenBucket<Instant>>> = LazyLock::new(Mutex::default);
    let is_sampled = || request.traceparent.is_some() || BEGUN.lock().take(BURST, INTERVAL, Instant::now());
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

/// A conflict is no failure of the object's story: who meets one reads again and repeats the write.
pub(super) fn failed(span: &Span, failure: &StatusError) {
    if !failure.is_conflict() {
        keelson_process::telemetry::mark_failed(span, &failure.status().message);
    }
}

/// The trace that an object is stored with: this request's if it is new or its spec was changed, else the one that it had.
pub(super) fn of(request: &Request, object: &Value, old: Option<&Value>, old_trace: Option<&str>) -> Option<String> {
    let may_ask = matches!(request.subresource.as_str(), "" | "scale");
    let begins = old.is_none_or(|old| may_ask && !equal(&old["spec"], &object["spec"]));
    begins.then(keelson_process::telemetry::current_traceparent).flatten().or_else(|| old_trace.map(str::to_owned))
}
