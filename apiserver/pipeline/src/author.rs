//! What the history is told of a write. A heartbeat gets no author, which saves its put and tells
//! the history to pass over it.

use apiserver_cluster::request::Request;
use apiserver_registry::Kind;
use apiserver_storage::author::Author;
use keelson_process::telemetry::current_traceparent;
use serde_json::Value;

use super::heartbeat::is_heartbeat;

/// The length in bytes to which each client-chosen string is truncated.
const MAX_TEXT_LENGTH: usize = 256;

/// `old` is None for a create, and `new` for a delete.
pub(super) fn of(
    request: &Request,
    kind: &Kind,
    old: Option<&Value>,
    new: Option<&Value>,
) -> Option<Author> {
    if old
        .zip(new)
        .is_some_and(|(old, new)| is_heartbeat(kind, old, new))
    {
        return None;
    }
    let text = |text: &str| text[..text.floor_char_boundary(MAX_TEXT_LENGTH)].to_owned();
    let traceparent = if request.kind.traced {
        current_traceparent()
    } else {
        request.traceparent.clone()
    };
    let trace = traceparent
        .as_deref()
        .and_then(|parent| parent.split('-').nth(1))
        .filter(|trace| trace.len() == 32);
    Some(Author {
        user: text(&request.user.name),
        client: text(request.user_agent.split(' ').next().unwrap_or_default()),
        manager: text(&request.options.field_manager),
        verb: if request.is_apply() {
            "apply"
        } else {
            request.verb.name()
        }
        .to_owned(),
        subresource: request.subresource.clone(),
        trace: trace
            .and_then(|trace| hex::decode(trace).ok())
            .unwrap_or_default(),
    })
}
