//! Trace context: writes of traced kinds are spans, and what they write carries the span on.
//!
//! Other requests are not sampled; a trace is about one object's way through the cluster.

use keelson_objects::meta;
use serde_json::Value;
use tracing::Span;

use super::Request;
use crate::registry::Verb;

/// The span of a request that is part of an object's story.
pub(super) fn span(request: &Request) -> Option<Span> {
    let writes = matches!(request.verb, Verb::Create | Verb::Update | Verb::Patch | Verb::Delete);
    if !request.kind.traced || !writes {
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

/// The object as it is stored: with this request's trace if it is new or its spec was changed, else with the one that it had.
pub(super) fn stamped(request: &Request, object: &Value, old: Option<&Value>, old_trace: Option<&str>) -> Value {
    let may_ask = matches!(request.subresource.as_str(), "" | "scale");
    let begins = old.is_none_or(|old| may_ask && old.get("spec") != object.get("spec"));
    let own = begins.then(keelson_process::telemetry::current_traceparent).flatten();
    let mut object = object.clone();
    meta::set_resource_version(&mut object, "");
    if let Some(traceparent) = own.as_deref().or(old_trace) {
        meta::set_annotation(&mut object, meta::TRACEPARENT, traceparent);
    }
    object
}
