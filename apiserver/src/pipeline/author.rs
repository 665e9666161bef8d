//! What the history is told of a write. A heartbeat gets no author, which saves its put and tells the history to pass over it.

use keelson_process::telemetry::current_traceparent;
use serde_json::Value;

use super::Request;
use crate::registry::Kind;
use crate::storage::author::Author;

/// Of each text that a client chooses.
const LONGEST_TEXT: usize = 256;
/// Fields that a heartbeat changes.
const BEATS: [&str; 4] = ["renewTime", "lastHeartbeatTime", "managedFields", "resourceVersion"];

/// `old` is None for a create, and `new` for a delete.
pub(super) fn of(request: &Request, kind: &Kind, old: Option<&Value>, new: Option<&Value>) -> Option<Author> {
    let beats = matches!((&*kind.group, &*kind.resource), ("coordination.k8s.io", "leases") | ("", "nodes"));
    if beats && old.zip(new).is_some_and(|(old, new)| differs_by_heartbeat(old, new)) {
        return None;
    }
    let text = |text: &str| text[..text.floor_char_boundary(LONGEST_TEXT)].to_owned();
    let traceparent = if request.kind.traced { current_traceparent() } else { request.traceparent.clone() };
    let trace = traceparent.as_deref().and_then(|parent| parent.split('-').nth(1)).filter(|trace| trace.len() == 32);
    Some(Author {
        user: text(&request.user.name),
        client: text(request.user_agent.split(' ').next().unwrap_or_default()),
        manager: text(&request.options.field_manager),
        verb: if request.is_apply() { "apply" } else { request.verb.name() }.to_owned(),
        subresource: request.subresource.clone(),
        trace: trace.and_then(|trace| hex::decode(trace).ok()).unwrap_or_default(),
    })
}

fn differs_by_heartbeat(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let counts = |name: &&String| !BEATS.contains(&name.as_str());
            // A label may have any name.
            let is_same = |name: &String| match (old.get(name), new.get(name)) {
                (old, new) if name == "labels" || name == "annotations" => old == new,
                (Some(old), Some(new)) => differs_by_heartbeat(old, new),
                _ => false,
            };
            old.keys().filter(counts).all(is_same) && new.keys().filter(counts).all(|name| old.contains_key(name))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| differs_by_heartbeat(old, new))
        }
        _ => old == new,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_heartbeat_changes_nothing_but_its_times() {
        let node = |time: &str, ready: &str| json!({ "status": { "conditions": [{ "lastHeartbeatTime": time, "status": ready }] } });
        assert!(differs_by_heartbeat(&node("1", "True"), &node("2", "True")));
        assert!(!differs_by_heartbeat(&node("1", "True"), &node("2", "False")));
        let lease =
            json!({ "metadata": { "resourceVersion": "1" }, "spec": { "renewTime": "1", "holderIdentity": "a" } });
        for (new, expected) in [
            (json!({ "metadata": {}, "spec": { "renewTime": "2", "holderIdentity": "a" } }), true),
            (json!({ "metadata": {}, "spec": { "renewTime": "2", "holderIdentity": "b" } }), false),
            (json!({ "metadata": {}, "spec": { "renewTime": "2" } }), false),
            (json!({ "metadata": { "labels": { "renewTime": "" } }, "spec": { "holderIdentity": "a" } }), false),
        ] {
            assert_eq!(differs_by_heartbeat(&lease, &new), expected, "{new}");
        }
    }
}
