//! The spec of a PersistentVolumeClaim, also in the templates of StatefulSets and of ephemeral
//! volumes.

use serde_json::Value;

use super::{Errors, Path, names, quantity_of, selectors, storage};
use crate::fields::Fields;

pub fn validate_spec(spec: &Value, path: &Path, errors: &mut Errors) {
    if spec.items("accessModes").is_empty() {
        errors.required(
            &path.child("accessModes"),
            "at least 1 access mode is required",
        );
    }
    selectors::validate(spec.sub("selector"), &path.child("selector"), errors);
    storage::access_modes(spec, path, errors);
    let resources = path.child("resources");
    let size_path = resources.key("storage");
    match quantity_of(spec.at(&["resources", "requests", "storage"])) {
        None => errors.required(&size_path, ""),
        Some(size) => storage::positive(&size, &size_path, errors),
    }
    for field in ["storageClassName", "volumeAttributesClassName"] {
        let class = spec.text(field);
        if !class.is_empty() {
            errors.messages(&path.child(field), class, names::dns1123_subdomain(class));
        }
    }
    storage::volume_mode(spec, path, errors);
    for field in ["dataSource", "dataSourceRef"] {
        validate_source(spec.sub(field), &path.child(field), errors);
    }
    let (source, reference) = (spec.sub("dataSource"), spec.sub("dataSourceRef"));
    if source.is_null() || reference.is_null() {
        return;
    }
    let at = path.child("dataSource").to_string();
    if !reference.text("namespace").is_empty() {
        errors.invalid(
            path,
            at,
            "may not be specified when dataSourceRef.namespace is specified",
        );
    } else if ["apiGroup", "kind", "name"]
        .into_iter()
        .any(|field| source.sub(field) != reference.sub(field))
    {
        errors.invalid(path, at, "must match dataSourceRef");
    }
}

fn validate_source(source: &Value, path: &Path, errors: &mut Errors) {
    if source.is_null() {
        return;
    }
    for field in ["name", "kind"] {
        if source.text(field).is_empty() {
            errors.required(&path.child(field), "");
        }
    }
    let (group, kind) = (source.text("apiGroup"), source.text("kind"));
    if !group.is_empty() {
        errors.messages(
            &path.child("apiGroup"),
            group,
            names::dns1123_subdomain(group),
        );
    } else if kind != "PersistentVolumeClaim" {
        errors.invalid(
            path,
            kind,
            "must be 'PersistentVolumeClaim' when referencing the default apiGroup",
        );
    }
    let namespace = source.text("namespace");
    if !namespace.is_empty() {
        errors.messages(
            &path.child("namespace"),
            namespace,
            names::dns1123_label(namespace),
        );
    }
}
