//! Which writes a power cut may undo: the heartbeats of nodes, controllers and scheduler, and nothing that a user writes.

use keelson_wire::RENEWED_PREFIXES;
use serde_json::Value;

use super::Request;

pub(super) fn is_renewal(request: &Request, key: &str, old: &Value, new: &Value) -> bool {
    RENEWED_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
        && is_component(&request.user.name)
        && differs_only_in_time(old, new)
}

fn is_component(user: &str) -> bool {
    user.starts_with("system:node:") || matches!(user, "system:kube-controller-manager" | "system:kube-scheduler")
}

fn differs_only_in_time(old: &Value, new: &Value) -> bool {
    let same_but = |part: &str, ignored: &[&str]| match (old[part].as_object(), new[part].as_object()) {
        (Some(old), Some(new)) => {
            let mut names = old.keys().chain(new.keys()).filter(|name| !ignored.contains(&name.as_str()));
            names.all(|name| old.get(name) == new.get(name))
        }
        _ => false,
    };
    same_but("spec", &["renewTime"]) && same_but("metadata", &["resourceVersion", "managedFields"])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_time_of_a_component_is_a_renewal() {
        let lease = |holder, time, labels: Value| json!({"metadata": {"name": "a", "labels": labels}, "spec": {"holderIdentity": holder, "renewTime": time}});
        let old = lease("a", "1", json!({}));
        assert!(differs_only_in_time(&old, &lease("a", "2", json!({}))));
        assert!(!differs_only_in_time(&old, &lease("b", "2", json!({}))));
        assert!(!differs_only_in_time(&old, &lease("a", "2", json!({"new": "label"}))));
        assert!(is_component("system:node:a") && !is_component("system:serviceaccount:kube-system:a"));
    }
}
