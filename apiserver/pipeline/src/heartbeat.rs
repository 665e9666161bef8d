//! What a heartbeat is: an update of a Lease or a Node that changes nothing but its times. The
//! history passes over all of them, and a power cut may undo those of Keelson's own components.

use apiserver_cluster::request::Request;
use apiserver_registry::Kind;
use keelson_grpc::RENEWED_PREFIXES;
use serde_json::Value;

/// Fields that a heartbeat changes.
const BEATS: [&str; 4] = [
    "renewTime",
    "lastHeartbeatTime",
    "managedFields",
    "resourceVersion",
];

pub(super) fn is_heartbeat(kind: &Kind, old: &Value, new: &Value) -> bool {
    matches!(
        (&*kind.group, &*kind.resource),
        ("coordination.k8s.io", "leases") | ("", "nodes")
    ) && differs_by_heartbeat(old, new)
}

/// The heartbeat of a node, the controllers or the scheduler in its Lease, and nothing that a user
/// writes.
pub(super) fn is_renewal(
    request: &Request,
    kind: &Kind,
    key: &str,
    old: &Value,
    new: &Value,
) -> bool {
    RENEWED_PREFIXES
        .iter()
        .any(|prefix| key.starts_with(prefix))
        && is_component(&request.user.name)
        && is_heartbeat(kind, old, new)
}

pub(super) fn is_component(user: &str) -> bool {
    user.starts_with("system:node:")
        || matches!(
            user,
            "system:kube-controller-manager" | "system:kube-scheduler"
        )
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
            old.keys().filter(counts).all(is_same)
                && new.keys().filter(counts).all(|name| old.contains_key(name))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() == new.len()
                && old
                    .iter()
                    .zip(new)
                    .all(|(old, new)| differs_by_heartbeat(old, new))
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
        assert!(!differs_by_heartbeat(
            &node("1", "True"),
            &node("2", "False")
        ));
        let lease = json!({ "metadata": { "resourceVersion": "1" }, "spec": { "renewTime": "1", "holderIdentity": "a" } });
        for (new, expected) in [
            (
                json!({ "metadata": {}, "spec": { "renewTime": "2", "holderIdentity": "a" } }),
                true,
            ),
            (
                json!({ "metadata": {}, "spec": { "renewTime": "2", "holderIdentity": "b" } }),
                false,
            ),
            (
                json!({ "metadata": {}, "spec": { "renewTime": "2" } }),
                false,
            ),
            (
                json!({ "metadata": { "labels": { "renewTime": "" } }, "spec": { "holderIdentity": "a" } }),
                false,
            ),
        ] {
            assert_eq!(differs_by_heartbeat(&lease, &new), expected, "{new}");
        }
    }

    #[test]
    fn a_service_account_is_no_component() {
        assert!(
            is_component("system:node:a") && !is_component("system:serviceaccount:kube-system:a")
        );
    }
}
