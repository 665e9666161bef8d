//! The CustomResourceDefinitions of snapshots, and our driver's default class.
//!
//! The schemas accept what those of the CSI external-snapshotter do, so that other drivers can use
//! them or apply theirs over them.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::snapshots::{VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent};
use keelson_volumes::storage::sized::{CLASS, PROVISIONER};
use serde_json::{Value, json};

use crate::objects::meta;

const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// The value of `api-approved.kubernetes.io`, with which a group under k8s.io must link to the
/// review of its API.
const API_REVIEW: &str = "https://github.com/kubernetes-csi/external-snapshotter/pull/814";

pub fn is_default(class: &VolumeSnapshotClass) -> bool {
    class.driver == PROVISIONER && meta::annotation(&class.metadata, DEFAULT_CLASS) == Some("true")
}

/// Returns the class to create, if our driver has no default one and the name is free.
pub fn missing_class(
    classes: &BTreeMap<String, Arc<VolumeSnapshotClass>>,
) -> Option<VolumeSnapshotClass> {
    if classes
        .iter()
        .any(|(name, class)| name == CLASS || is_default(class))
    {
        return None;
    }
    let annotations = Some([(DEFAULT_CLASS.to_owned(), "true".to_owned())].into());
    let class = VolumeSnapshotClass::new(ObjectMeta {
        name: Some(CLASS.to_owned()),
        annotations,
        ..Default::default()
    });
    Some(VolumeSnapshotClass {
        driver: PROVISIONER.to_owned(),
        deletion_policy: "Delete".to_owned(),
        ..class
    })
}

pub fn definitions() -> [Value; 3] {
    [classes(), contents(), snapshots()]
}

fn classes() -> Value {
    let parameters = json!({"type": "object", "additionalProperties": {"type": "string"}});
    let schema = object(
        &["driver"],
        json!({"deletionPolicy": policy(), "parameters": parameters}),
    );
    let columns = [
        ("Driver", "string", ".driver"),
        ("DeletionPolicy", "string", ".deletionPolicy"),
    ];
    let schema = requiring(&["deletionPolicy", "driver"], schema);
    definition::<VolumeSnapshotClass>("Cluster", &["vsclass", "vsclasses"], &columns, schema)
}

fn contents() -> Value {
    let reference = object(
        &[
            "apiVersion",
            "fieldPath",
            "kind",
            "name",
            "namespace",
            "resourceVersion",
            "uid",
        ],
        json!({}),
    );
    let fields = json!({
        "deletionPolicy": policy(),
        "source": source("volumeHandle", "snapshotHandle"),
        "volumeSnapshotRef": requiring(&["name", "namespace"], reference),
    });
    let mut spec = object(
        &["driver", "sourceVolumeMode", "volumeSnapshotClassName"],
        fields,
    );
    spec["x-kubernetes-validations"] = json!([immutable("sourceVolumeMode")]);
    let spec = requiring(
        &["deletionPolicy", "driver", "source", "volumeSnapshotRef"],
        spec,
    );
    let (time, size) = (
        json!({"type": "integer", "format": "int64"}),
        json!({"type": "integer", "format": "int64", "minimum": 0}),
    );
    let status = status(&["snapshotHandle", "volumeGroupSnapshotHandle"], time, size);
    let columns = [
        ("ReadyToUse", "boolean", ".status.readyToUse"),
        ("RestoreSize", "integer", ".status.restoreSize"),
        ("DeletionPolicy", "string", ".spec.deletionPolicy"),
        ("Driver", "string", ".spec.driver"),
        ("Namespace", "string", ".spec.volumeSnapshotRef.namespace"),
        ("Snapshot", "string", ".spec.volumeSnapshotRef.name"),
    ];
    let schema = requiring(
        &["spec"],
        object(&[], json!({"spec": spec, "status": status})),
    );
    definition::<VolumeSnapshotContent>("Cluster", &["vsc", "vscs"], &columns, schema)
}

fn snapshots() -> Value {
    let fields = json!({
        "source": source("persistentVolumeClaimName", "volumeSnapshotContentName"),
        "volumeSnapshotClassName": {"type": "string", "minLength": 1},
    });
    let spec = requiring(&["source"], object(&[], fields));
    let size = json!({"x-kubernetes-int-or-string": true});
    let status = status(
        &["boundVolumeSnapshotContentName", "volumeGroupSnapshotName"],
        date_time(),
        size,
    );
    let columns = [
        ("ReadyToUse", "boolean", ".status.readyToUse"),
        ("Claim", "string", ".spec.source.persistentVolumeClaimName"),
        ("RestoreSize", "string", ".status.restoreSize"),
        ("Class", "string", ".spec.volumeSnapshotClassName"),
    ];
    let schema = requiring(
        &["spec"],
        object(&[], json!({"spec": spec, "status": status})),
    );
    definition::<VolumeSnapshot>("Namespaced", &["vs"], &columns, schema)
}

/// Returns the CustomResourceDefinition of a kind. Each column has a name, a type and a JSONPath.
fn definition<K: k8s_openapi::Resource>(
    scope: &str,
    short_names: &[&str],
    columns: &[(&str, &str, &str)],
    schema: Value,
) -> Value {
    let columns = columns
        .iter()
        .chain(&[("Age", "date", ".metadata.creationTimestamp")]);
    let columns: Vec<_> = columns
        .map(|(name, kind, path)| json!({"name": name, "type": kind, "jsonPath": path}))
        .collect();
    let subresources = if schema["properties"]["status"].is_null() {
        json!({})
    } else {
        json!({"status": {}})
    };
    let version = json!({"name": K::VERSION, "served": true, "storage": true, "subresources": subresources,
        "additionalPrinterColumns": columns, "schema": {"openAPIV3Schema": schema}});
    let names = json!({"kind": K::KIND, "plural": K::URL_PATH_SEGMENT, "shortNames": short_names});
    let name = format!("{}.{}", K::URL_PATH_SEGMENT, K::GROUP);
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": API_REVIEW}},
        "spec": {"group": K::GROUP, "scope": scope, "names": names, "versions": [version]},
    })
}

/// Returns the schema of an object that has these string fields beside its other `properties`.
fn object(strings: &[&str], mut properties: Value) -> Value {
    for name in strings {
        properties[*name] = json!({"type": "string"});
    }
    json!({"type": "object", "properties": properties})
}

fn requiring(fields: &[&str], mut schema: Value) -> Value {
    schema["required"] = json!(fields);
    schema
}

fn source(one: &str, other: &str) -> Value {
    let (rule, message) = (
        format!("has(self.{one}) != has(self.{other})"),
        format!("set either {one} or {other}"),
    );
    let mut schema = object(&[one, other], json!({}));
    schema["x-kubernetes-validations"] =
        json!([{"rule": rule, "message": message}, immutable(one), immutable(other)]);
    schema
}

fn immutable(field: &str) -> Value {
    let rule =
        format!("!has(oldSelf.{field}) || (has(self.{field}) && self.{field} == oldSelf.{field})");
    json!({"rule": rule, "message": format!("{field} is immutable")})
}

fn status(strings: &[&str], time: Value, size: Value) -> Value {
    let error = object(&["message"], json!({"time": date_time()}));
    object(
        strings,
        json!({"creationTime": time, "restoreSize": size, "readyToUse": {"type": "boolean"}, "error": error}),
    )
}

fn policy() -> Value {
    json!({"type": "string", "enum": ["Delete", "Retain"]})
}

fn date_time() -> Value {
    json!({"type": "string", "format": "date-time"})
}
