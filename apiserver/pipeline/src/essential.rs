//! Writes that a store which is out of space still takes, from a small reserve: without them
//! nothing could be deleted, and nobody shut out. A tenant gets one such write for each object and
//! each of its finalizers, since each takes it a step nearer to its end.

use keelson_grpc::RENEWED_PREFIXES;
use keelson_objects::meta;
use serde_json::Value;

use super::heartbeat::is_component;

/// `new` is None for a delete.
pub(super) fn is_essential(
    user: &str,
    key: &str,
    old: Option<&Value>,
    new: Option<&Value>,
) -> bool {
    // The controllers act only while they hold their Lease, and a node is drained and removed
    // through its Node.
    if RENEWED_PREFIXES
        .iter()
        .chain(&["/registry/minions/"])
        .any(|prefix| key.starts_with(prefix))
    {
        return true;
    }
    let Some(new) = new else { return true };
    let Some(old) = old.filter(|_| is_terminating(new)) else {
        return false;
    };
    !is_terminating(old) || is_component(user) || finalizers(new) < finalizers(old)
}

fn is_terminating(object: &Value) -> bool {
    meta::deletion_timestamp(object).is_some()
}

/// A namespace has some in its spec too.
fn finalizers(object: &Value) -> usize {
    ["metadata", "spec"]
        .iter()
        .filter_map(|part| object[part]["finalizers"].as_array())
        .map(Vec::len)
        .sum()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_tenant_can_only_bring_objects_to_their_end() {
        let live = json!({ "metadata": { "finalizers": ["a"] } });
        let terminating = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a"] } });
        let released = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
        let table = [
            ("tenant", None, Some(&live), false),
            ("tenant", Some(&live), Some(&live), false),
            ("tenant", Some(&live), Some(&terminating), true),
            ("tenant", Some(&terminating), Some(&terminating), false),
            ("tenant", Some(&terminating), Some(&released), true),
            ("tenant", Some(&live), None, true),
            (
                "system:kube-controller-manager",
                Some(&terminating),
                Some(&terminating),
                true,
            ),
            (
                "system:kube-controller-manager",
                Some(&live),
                Some(&live),
                false,
            ),
        ];
        for (user, old, new, expected) in table {
            assert_eq!(
                is_essential(user, "/registry/pods/a/b", old, new),
                expected,
                "{user} {old:?} {new:?}"
            );
        }
    }
}
