//! The Scale of an object (autoscaling/v1), and the object with what a Scale asks for.

use apiserver_registry::{ScaleFields, at};
use keelson_objects::field::{FieldError, Path};
use keelson_objects::meta;
use keelson_objects::selector::label;
use keelson_objects::status::StatusError;
use serde_json::{Map, Value, json};

/// The object with the replicas that the Scale asks for. Versions and uid of the Scale are the
/// object's.
pub(super) fn scaled(
    object: &Value,
    scale: &Value,
    paths: &ScaleFields,
) -> Result<Value, StatusError> {
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or_default();
    if replicas < 0 {
        let path = Path::new("spec").child("replicas");
        let error = FieldError::invalid(&path, replicas, "must be greater than or equal to 0");
        return Err(StatusError::invalid(
            "autoscaling",
            "Scale",
            meta::name(object),
            &[error],
        ));
    }
    let mut wanted = object.clone();
    for field in ["resourceVersion", "uid"] {
        if let Some(value) = scale["metadata"]
            .get(field)
            .and_then(Value::as_str)
            .filter(|value| !value.is_empty())
        {
            meta::set_text(&mut wanted, field, value);
        }
    }
    if scale["metadata"]["resourceVersion"]
        .as_str()
        .unwrap_or_default()
        .is_empty()
    {
        meta::set_resource_version(&mut wanted, "");
    }
    set_at(&mut wanted, &paths.spec_replicas, replicas.into());
    Ok(wanted)
}

fn set_at(object: &mut Value, path: &str, value: Value) {
    let mut node = object;
    for member in path.split('.') {
        if !node.is_object() {
            *node = Value::Object(Map::new());
        }
        node = node
            .as_object_mut()
            .expect("made an object above")
            .entry(member)
            .or_insert(Value::Null);
    }
    *node = value;
}

/// The Scale of an object.
pub(super) fn view(object: &Value, paths: &ScaleFields) -> Value {
    let mut metadata = Map::new();
    for field in [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "creationTimestamp",
    ] {
        if let Some(value) = object["metadata"].get(field) {
            metadata.insert(field.to_owned(), value.clone());
        }
    }
    let selector = selector_text(at(object, &paths.selector));
    let mut status =
        json!({ "replicas": at(object, &paths.status_replicas).as_i64().unwrap_or_default() });
    if !selector.is_empty() {
        status["selector"] = selector.into();
    }
    json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
        "metadata": metadata,
        "spec": { "replicas": at(object, &paths.spec_replicas).as_i64().unwrap_or_default() },
        "status": status,
    })
}

fn selector_text(selector: &Value) -> String {
    if let Some(text) = selector.as_str() {
        return text.to_owned();
    }
    let is_label_selector =
        selector.get("matchLabels").is_some() || selector.get("matchExpressions").is_some();
    let parsed = if is_label_selector {
        label::Selector::from_value(selector)
    } else {
        label::Selector::from_value(&json!({ "matchLabels": selector }))
    };
    parsed
        .map(|selector| selector.to_string())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scale_shows_and_sets_replicas() {
        let paths = &ScaleFields {
            spec_replicas: "spec.replicas".into(),
            status_replicas: "status.replicas".into(),
            selector: "spec.selector".into(),
        };
        let object = json!({
            "metadata": {"name": "d", "resourceVersion": "5", "labels": {"x": "y"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "d"}}},
            "status": {"replicas": 2},
        });
        let mut scale = view(&object, paths);
        assert_eq!(scale["spec"]["replicas"], 3);
        assert_eq!(scale["status"], json!({"replicas": 2, "selector": "app=d"}));
        scale["spec"]["replicas"] = 7.into();
        assert_eq!(
            scaled(&object, &scale, paths).unwrap()["spec"]["replicas"],
            7
        );
        scale["spec"]["replicas"] = (-1).into();
        assert_eq!(scaled(&object, &scale, paths).unwrap_err().code(), 422);
    }
}
