//! The annotation that named a container's AppArmor profile before there was a field (KEP-24).
//! Charts still set it, and nodes read only the field.

use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::meta;
use serde_json::{Value, json};

pub const FIELD: &str = "appArmorProfile";
pub const STATE: &str = "deprecated since v1.30";

pub fn annotation(container: &str) -> String {
    format!("container.apparmor.security.beta.kubernetes.io/{container}")
}

/// Gives the containers of a new pod the profiles that only annotations name. Returns a warning for
/// each.
pub fn adopt(pod: &mut Value) -> Vec<String> {
    let mut warnings = Vec::new();
    if meta::annotations(pod).is_none() || pod.at(&["spec", "os"]).text("name") == "windows" {
        return warnings;
    }
    for list in ["initContainers", "containers"] {
        for index in 0..pod.sub("spec").items(list).len() {
            let container = &pod.sub("spec").items(list)[index];
            let key = annotation(container.text("name"));
            let Some(profile) = meta::annotation(pod, &key).and_then(profile) else {
                continue;
            };
            if container.sub("securityContext").present(FIELD)
                || profile == *pod.at(&["spec", "securityContext", FIELD])
            {
                continue;
            }
            pod.object("spec").items_mut(list)[index]
                .object("securityContext")
                .put(FIELD, profile);
            warnings.push(format!(
                "metadata.annotations[{key}]: {STATE}; use the {FIELD:?} field instead"
            ));
        }
    }
    warnings
}

fn profile(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({ "type": "Unconfined" })),
        "runtime/default" => Some(json!({ "type": "RuntimeDefault" })),
        other => {
            let name = other
                .strip_prefix("localhost/")
                .filter(|name| !name.is_empty() && name.trim() == *name)?;
            Some(json!({ "type": "Localhost", "localhostProfile": name }))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_annotation_counts_where_no_field_says_it() {
        let mut pod = json!({
            "metadata": {"annotations": {annotation("a"): "localhost/strict", annotation("b"): "runtime/default"}},
            "spec": {"securityContext": {FIELD: {"type": "RuntimeDefault"}}, "containers": [{"name": "a"}, {"name": "b"}]},
        });
        assert_eq!(adopt(&mut pod).len(), 1);
        let strict = json!({FIELD: {"type": "Localhost", "localhostProfile": "strict"}});
        assert_eq!(
            pod["spec"]["containers"],
            json!([{"name": "a", "securityContext": strict}, {"name": "b"}])
        );
        assert!(adopt(&mut pod).is_empty());
    }
}
