//! What a stored role or binding of the system lacks. What others have added stays.

use apiserver_auth::authorization::policy::AUTO_UPDATE;
use apiserver_auth::authorization::{Rule, coverage};
use apiserver_validation::fields::{Fields, same_as};
use keelson_objects::meta;
use serde_json::Value;

/// Adds what is missing. False: nothing was, or the object is not to be touched.
pub(super) fn complete(object: &mut Value, wanted: &Value) -> bool {
    if meta::annotation(object, AUTO_UPDATE) == Some("false") {
        return false;
    }
    let before = object.clone();
    for field in ["labels", "annotations"] {
        let own = meta::child_map(meta::metadata_mut(object), field);
        for (key, value) in wanted.sub("metadata").map(field).into_iter().flatten() {
            own.entry(key.as_str()).or_insert_with(|| value.clone());
        }
    }
    if wanted.present("aggregationRule") {
        // Its rules follow from others'.
        let selectors = wanted.sub("aggregationRule").items("clusterRoleSelectors");
        let own = object.sub("aggregationRule").items("clusterRoleSelectors");
        let selectors = united(own, selectors, |own, wanted| own == wanted);
        object["aggregationRule"]["clusterRoleSelectors"] = selectors;
    } else if wanted.present("rules") {
        let missing =
            coverage::missing(&Rule::of_role(object), &Rule::of_role(wanted)).unwrap_or_default();
        let missing: Vec<Value> = missing.iter().map(|rule| serde_json::json!(rule)).collect();
        object["rules"] = united(object.items("rules"), &missing, |own, wanted| {
            same_as("rbac.v1.PolicyRule", own, wanted)
        });
    }
    if wanted.present("roleRef") {
        if !same_as(
            "rbac.v1.RoleRef",
            object.sub("roleRef"),
            wanted.sub("roleRef"),
        ) {
            object["roleRef"] = wanted.sub("roleRef").clone();
        }
        object["subjects"] = united(
            object.items("subjects"),
            wanted.items("subjects"),
            |own, wanted| same_as("rbac.v1.Subject", own, wanted),
        );
    }
    !same_as(
        if wanted.present("roleRef") {
            "rbac.v1.RoleBinding"
        } else {
            "rbac.v1.ClusterRole"
        },
        object,
        &before,
    )
}

fn united(own: &[Value], wanted: &[Value], same: fn(&Value, &Value) -> bool) -> Value {
    let missing = wanted
        .iter()
        .filter(|wanted| !own.iter().any(|own| same(own, wanted)));
    own.iter().chain(missing).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_missing_is_added_and_the_rest_stays() {
        let rule =
            |verbs: &[&str]| json!({ "verbs": verbs, "apiGroups": [""], "resources": ["pods"] });
        let wanted = json!({ "metadata": { "name": "a", "labels": { "x": "1" } }, "rules": [rule(&["get", "list"])] });
        let mut object = json!({ "metadata": { "name": "a", "labels": { "own": "2" } }, "rules": [rule(&["delete", "get"])] });
        assert!(complete(&mut object, &wanted));
        assert_eq!(
            object["rules"],
            json!([rule(&["delete", "get"]), rule(&["list"])])
        );
        assert_eq!(
            object["metadata"]["labels"],
            json!({ "own": "2", "x": "1" })
        );
        assert!(
            !complete(&mut object, &wanted),
            "the second time there is nothing to do"
        );

        let mut own = json!({ "metadata": { "name": "a", "annotations": { AUTO_UPDATE: "false" } }, "rules": [] });
        assert!(!complete(&mut own, &wanted));
    }

    #[test]
    fn bindings_keep_subjects_of_others() {
        let subject = |name: &str| json!({ "kind": "Group", "name": name });
        let role = json!({ "kind": "ClusterRole", "name": "view" });
        let binding = |subjects: Value| json!({ "metadata": { "name": "a" }, "roleRef": role, "subjects": subjects });
        let mut object = binding(json!([subject("mine")]));
        assert!(complete(&mut object, &binding(json!([subject("first")]))));
        assert_eq!(
            object["subjects"],
            json!([subject("mine"), subject("first")])
        );
    }
}
