//! Drops the fields of `facts/disabled.table`, as upstream drops those of a feature gate that is
//! off.
//!
//! A field that the stored object has already is kept. So a server does not strip what a later
//! release, which has enabled the field, stores during an upgrade.

use std::collections::BTreeSet;

use keelson_formats::path::Path;
use serde_json::Value;

use super::model::{Definitions, FieldFlags, NodeId, Shape, TypeId};
use super::{SchemaRef, normalize};

/// Removes the disabled fields from `value`, except those that `old` uses. Returns the first path
/// of each field that was removed.
pub fn drop_disabled(value: &mut Value, old: Option<&Value>, schema: SchemaRef<'_>) -> Vec<String> {
    let (definitions, root) = (schema.definitions(), schema.node_id());
    // Hardly any object has a disabled field, so the old one is read only when the first is found.
    let in_use = std::cell::LazyCell::new(|| {
        let mut fields = BTreeSet::new();
        let mut old = old.cloned().unwrap_or_default();
        retain(definitions, root, &mut old, &Path::Root, &mut |field, _| {
            fields.insert(field);
            true
        });
        fields
    });
    let (mut dropped, mut paths) = (BTreeSet::new(), Vec::new());
    retain(definitions, root, value, &Path::Root, &mut |field, path| {
        let is_kept = in_use.contains(&field);
        if !is_kept && dropped.insert(field) {
            paths.push(path.to_string());
        }
        is_kept
    });
    paths
}

/// Asks `keep` about each disabled field that is set, by its index and its path.
fn retain(
    definitions: &Definitions,
    id: NodeId,
    value: &mut Value,
    path: &Path<'_>,
    keep: &mut dyn FnMut(u32, &Path<'_>) -> bool,
) {
    if !definitions
        .innermost_type(id)
        .is_some_and(|of| of.disabled_below)
    {
        return;
    }
    let node = definitions.node(id);
    match (node.shape, value) {
        (Shape::Object, Value::Object(members)) => members.retain(|name, value| {
            let Some(index) = definitions.find_property(TypeId(node.inner), name) else {
                return true;
            };
            let (field, path) = (definitions.field(index), Path::Key(path, name));
            if !field.flags.has(FieldFlags::DISABLED) {
                retain(definitions, field.node, value, &path, keep);
                return true;
            }
            let is_unset = normalize::is_always_written(definitions, field)
                && *value == normalize::unset(definitions, field);
            is_unset || keep(index, &path)
        }),
        (Shape::Map, Value::Object(members)) => {
            for (key, value) in members {
                retain(
                    definitions,
                    NodeId(node.inner),
                    value,
                    &Path::Key(path, key),
                    keep,
                );
            }
        }
        (Shape::List, Value::Array(items)) => {
            for (index, item) in items.iter_mut().enumerate() {
                retain(
                    definitions,
                    NodeId(node.inner),
                    item,
                    &Path::Index(path, index),
                    keep,
                );
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::builtin;

    #[test]
    fn a_disabled_field_is_dropped_unless_the_stored_object_uses_it() {
        let schema = builtin().kind("", "v1", "Pod").unwrap();
        let pod = |mount: &Value, empty_dir: &Value| json!({"spec": {"containers": [{"volumeMounts": [mount, mount]}], "volumes": [{"emptyDir": empty_dir}]}});
        let (options, mode, plain) = (
            json!({"bindMountOptions": ["noexec"]}),
            json!({"mode": 448}),
            json!({}),
        );

        let mut created = pod(&options, &mode);
        let paths = drop_disabled(&mut created, None, schema);
        assert_eq!(
            paths,
            [
                "spec.containers[0].volumeMounts[0].bindMountOptions",
                "spec.volumes[0].emptyDir.mode"
            ]
        );
        assert_eq!(created, pod(&plain, &plain));

        let mut updated = pod(&options, &mode);
        drop_disabled(
            &mut updated,
            Some(&pod(&plain, &json!({"mode": 511}))),
            schema,
        );
        assert_eq!(updated, pod(&plain, &mode));
    }

    #[test]
    fn an_empty_struct_that_go_always_writes_is_not_reported() {
        let schema = builtin().kind("storage.k8s.io", "v1", "CSINode").unwrap();
        assert!(drop_disabled(&mut json!({"status": {}}), None, schema).is_empty());
    }
}
