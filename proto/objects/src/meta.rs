//! `metadata` of JSON objects: reading it, and the few writes that every kind shares.

use serde_json::{Map, Value, json};

use crate::value::member;

/// The annotation that carries an object's W3C trace context.
pub const TRACEPARENT: &str = "keelson.dev/traceparent";

/// The finalizer of a delete that waits for dependents.
pub const FOREGROUND_DELETION: &str = "foregroundDeletion";

/// The finalizer of a delete that leaves dependents behind.
pub const ORPHAN_DEPENDENTS: &str = "orphan";

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    member(object, "metadata")
        .and_then(|metadata| member(metadata, field))
        .and_then(Value::as_str)
        .unwrap_or_default()
}

pub fn kind(object: &Value) -> &str {
    object
        .get("kind")
        .and_then(Value::as_str)
        .unwrap_or_default()
}

pub fn api_version(object: &Value) -> &str {
    object
        .get("apiVersion")
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// The empty string stands for an absent text, here and below.
pub fn name(object: &Value) -> &str {
    text(object, "name")
}

pub fn generate_name(object: &Value) -> &str {
    text(object, "generateName")
}

pub fn namespace(object: &Value) -> &str {
    text(object, "namespace")
}

pub fn uid(object: &Value) -> &str {
    text(object, "uid")
}

pub fn resource_version(object: &Value) -> &str {
    text(object, "resourceVersion")
}

pub fn creation_timestamp(object: &Value) -> &str {
    text(object, "creationTimestamp")
}

pub fn deletion_timestamp(object: &Value) -> Option<&str> {
    Some(text(object, "deletionTimestamp")).filter(|time| !time.is_empty())
}

pub fn deletion_grace_period_seconds(object: &Value) -> Option<i64> {
    member(object, "metadata")?
        .get("deletionGracePeriodSeconds")?
        .as_i64()
}

pub fn generation(object: &Value) -> i64 {
    member(object, "metadata")
        .and_then(|metadata| member(metadata, "generation"))
        .and_then(Value::as_i64)
        .unwrap_or_default()
}

pub fn labels(object: &Value) -> Option<&Map<String, Value>> {
    member(object, "metadata")?.get("labels")?.as_object()
}

pub fn label<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    labels(object)?.get(key)?.as_str()
}

pub fn annotations(object: &Value) -> Option<&Map<String, Value>> {
    member(object, "metadata")?.get("annotations")?.as_object()
}

pub fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    annotations(object)?.get(key)?.as_str()
}

pub fn finalizers(object: &Value) -> impl Iterator<Item = &str> {
    let list = member(object, "metadata")
        .and_then(|metadata| member(metadata, "finalizers"))
        .and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str)
}

pub fn owner_references(object: &Value) -> &[Value] {
    object
        .get("metadata")
        .and_then(|metadata| member(metadata, "ownerReferences"))
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

/// The one owner that manages the object.
pub fn controller(object: &Value) -> Option<&Value> {
    owner_references(object).iter().find(|reference| {
        reference
            .get("controller")
            .and_then(Value::as_bool)
            .unwrap_or(false)
    })
}

/// The owner reference of a controller to what it makes.
pub fn controller_reference(owner: &Value, api_version: &str, kind: &str) -> Value {
    json!({
        "apiVersion": api_version,
        "kind": kind,
        "name": name(owner),
        "uid": uid(owner),
        "controller": true,
        "blockOwnerDeletion": true,
    })
}

pub fn add_finalizer(object: &mut Value, finalizer: &str) {
    if !finalizers(object).any(|known| known == finalizer) {
        let list = metadata_mut(object)
            .entry("finalizers")
            .or_insert(Value::Null);
        match list {
            Value::Array(list) => list.push(finalizer.into()),
            other => *other = json!([finalizer]),
        }
    }
}

pub fn remove_finalizer(object: &mut Value, finalizer: &str) {
    let metadata = metadata_mut(object);
    let Some(Value::Array(list)) = metadata.get_mut("finalizers") else {
        return;
    };
    list.retain(|known| known != finalizer);
    if list.is_empty() {
        metadata.shift_remove("finalizers");
    }
}

/// `metadata`, made if it is absent or no object.
pub fn metadata_mut(object: &mut Value) -> &mut Map<String, Value> {
    if !object.is_object() {
        *object = json!({});
    }
    child_map(
        object.as_object_mut().expect("made an object above"),
        "metadata",
    )
}

/// The map under `field`, made if it is absent or no map.
pub fn child_map<'a>(
    parent: &'a mut Map<String, Value>,
    field: &str,
) -> &'a mut Map<String, Value> {
    let child = parent.entry(field).or_insert_with(|| json!({}));
    if !child.is_object() {
        *child = json!({});
    }
    child.as_object_mut().expect("made an object above")
}

/// Sets a text of `metadata`; the empty text removes it.
pub fn set_text(object: &mut Value, field: &str, value: &str) {
    let metadata = metadata_mut(object);
    if value.is_empty() {
        metadata.shift_remove(field);
    } else {
        metadata.insert(field.to_owned(), Value::String(value.to_owned()));
    }
}

pub fn set_resource_version(object: &mut Value, version: &str) {
    set_text(object, "resourceVersion", version);
}

pub fn set_generation(object: &mut Value, generation: i64) {
    metadata_mut(object).insert("generation".to_owned(), generation.into());
}

pub fn set_annotation(object: &mut Value, key: &str, value: &str) {
    let annotations = child_map(metadata_mut(object), "annotations");
    annotations.insert(key.to_owned(), Value::String(value.to_owned()));
}

/// Removes an annotation, and the map with the last one.
pub fn remove_annotation(object: &mut Value, key: &str) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    let Some(annotations) = metadata
        .get_mut("annotations")
        .and_then(Value::as_object_mut)
    else {
        return;
    };
    annotations.shift_remove(key);
    if annotations.is_empty() {
        metadata.shift_remove("annotations");
    }
}

/// `namespace/name`, or the name of what has no namespace: how queues and logs call an object.
pub fn key(object: &Value) -> String {
    match namespace(object) {
        "" => name(object).to_owned(),
        namespace => format!("{namespace}/{}", name(object)),
    }
}

/// `apps/v1` as group and version; `v1` is in the core group, the empty one.
pub fn split_api_version(api_version: &str) -> (&str, &str) {
    api_version.split_once('/').unwrap_or(("", api_version))
}

pub fn join_api_version(group: &str, version: &str) -> String {
    match group {
        "" => version.to_owned(),
        group => format!("{group}/{version}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_reads_and_writes() {
        let mut pod = json!({"metadata": {"name": "a", "namespace": "b", "labels": {"x": "y"}, "finalizers": ["f"],
            "ownerReferences": [{"uid": "1"}, {"uid": "2", "controller": true}]}});
        assert_eq!(key(&pod), "b/a");
        assert_eq!(label(&pod, "x"), Some("y"));
        assert_eq!(finalizers(&pod).collect::<Vec<_>>(), ["f"]);
        add_finalizer(&mut pod, "g");
        add_finalizer(&mut pod, "g");
        remove_finalizer(&mut pod, "f");
        assert_eq!(pod["metadata"]["finalizers"], json!(["g"]));
        remove_finalizer(&mut pod, "g");
        assert!(pod["metadata"].get("finalizers").is_none());
        assert_eq!(controller(&pod).unwrap()["uid"], "2");
        assert_eq!(deletion_timestamp(&pod), None);
        set_annotation(&mut pod, "k", "v");
        assert_eq!(annotation(&pod, "k"), Some("v"));
        remove_annotation(&mut pod, "k");
        assert!(annotations(&pod).is_none());
        set_resource_version(&mut pod, "7");
        assert_eq!(resource_version(&pod), "7");
        set_resource_version(&mut pod, "");
        assert_eq!(resource_version(&pod), "");
        assert_eq!(split_api_version("apps/v1"), ("apps", "v1"));
        assert_eq!(split_api_version("v1"), ("", "v1"));
    }
}
