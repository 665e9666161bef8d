//! Rules for whole objects within an object of a custom kind.

use apiserver_schema::structural::Schema;
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, meta};
use keelson_objects::names;
use serde_json::Value;

pub fn check(schema: &Schema, object: &Value, errors: &mut Errors) {
    for at in schema.embedded(object) {
        let Some(inner) = object.pointer(&at.pointer) else {
            continue;
        };
        let path = Path::root(&at.field);
        check_version(inner, &path.child("apiVersion"), errors);
        check_kind(inner, &path.child("kind"), errors);
        if inner.get("metadata").is_none() {
            continue;
        }
        let mut found = Errors::new();
        let namespaced = !inner.sub("metadata").text("namespace").is_empty();
        meta::validate(
            inner,
            namespaced,
            |name, _| names::path_segment(name),
            &mut found,
        );
        let mut found = found.into_vec();
        // An embedded object may lack a name: the controller that creates it can choose one.
        found.retain(|error| error.field != "metadata.name" || error.bad_value.is_some());
        found
            .iter_mut()
            .for_each(|error| error.field = format!("{}.{}", at.field, error.field));
        errors.extend(found);
    }
}

fn check_version(object: &Value, path: &Path, errors: &mut Errors) {
    match object.get("apiVersion") {
        None => errors.required(path, ""),
        Some(Value::String(version)) if version.is_empty() => {
            errors.invalid(path, "", "must not be empty")
        }
        Some(Value::String(version)) if version.matches('/').count() > 1 => {
            errors.invalid(
                path,
                version.as_str(),
                format!("unexpected GroupVersion string: {version}"),
            );
        }
        Some(Value::String(_)) => {}
        Some(other) => errors.invalid(path, other.clone(), "must be a string"),
    }
}

fn check_kind(object: &Value, path: &Path, errors: &mut Errors) {
    match object.get("kind") {
        None => errors.required(path, ""),
        Some(Value::String(kind)) if kind.is_empty() => {
            errors.invalid(path, "", "must not be empty")
        }
        Some(Value::String(kind)) => {
            let messages = names::dns1035_label(&kind.to_lowercase());
            if !messages.is_empty() {
                let detail = format!(
                    "may have mixed case, but should otherwise match: {}",
                    messages.join(",")
                );
                errors.invalid(path, kind.as_str(), detail);
            }
        }
        Some(other) => errors.invalid(path, other.clone(), "must be a string"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_object_within_has_a_type_and_sound_metadata() {
        let schema = Schema::read(Some(&json!({"type": "object", "properties": {"template": {
            "type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true}}})));
        let table = [
            (json!({"apiVersion": "v1", "kind": "Pod"}), vec![]),
            (
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": {"a": "b"}}}),
                vec![],
            ),
            (
                json!({}),
                vec![
                    "template.apiVersion: Required value",
                    "template.kind: Required value",
                ],
            ),
            (
                json!({"apiVersion": "a/b/c", "kind": ""}),
                vec![
                    r#"template.apiVersion: Invalid value: "a/b/c": unexpected GroupVersion string: a/b/c"#,
                    r#"template.kind: Invalid value: "": must not be empty"#,
                ],
            ),
        ];
        for (template, expected) in table {
            let mut errors = Errors::new();
            check(&schema, &json!({ "template": template }), &mut errors);
            let errors: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert_eq!(errors, expected, "{template}");
        }
    }
}
