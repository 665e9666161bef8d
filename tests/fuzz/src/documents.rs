//! Request bodies: JSON, protobuf, YAML and patches, each followed by what the server does with the
//! decoded object.

use apiserver_schema::{FieldValidation, patch, protobuf};
use keelson_formats::json::Limits;
use keelson_objects::meta;
use serde_json::{Value, json};

use crate::texts;

fn pod() -> Value {
    let container = json!({
        "name": "a", "image": "web:1", "args": ["x", "y"], "env": [{ "name": "A", "value": "é\n" }, { "name": "B" }],
        "ports": [{ "containerPort": 80 }], "resources": { "limits": { "cpu": "100m", "memory": "1Gi" } },
        "readinessProbe": { "httpGet": { "port": "web" } },
    });
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": "a", "labels": { "a": "b" }, "finalizers": ["a/a", "a/b"], "creationTimestamp": "2026-01-02T03:04:05Z" },
        "spec": { "containers": [container], "volumes": [{ "name": "v", "emptyDir": {} }], "securityContext": { "supplementalGroups": [1, 2] } },
    })
}

fn objects() -> [Value; 5] {
    let schema = json!({ "type": "object", "properties": { "a": { "items": { "type": "string" }, "default": [1.5], "maximum": 3 } } });
    let versions = json!([{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }]);
    [
        pod(),
        json!({ "apiVersion": "v1", "kind": "Secret", "data": { "a": "YQ==" } }),
        json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": { "renewTime": "2026-01-02T03:04:05.123456Z" } }),
        json!({ "apiVersion": "apps/v1", "kind": "ControllerRevision", "revision": 1, "data": { "a": [null, true] } }),
        json!({ "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": { "versions": versions } }),
    ]
}

/// What was accepted must be readable once it is stored, and must pass the schema of its kind
/// without a panic.
fn check_stored(mut object: Value) {
    let stored = object.to_string();
    assert!(
        serde_json::from_str::<Value>(&stored).is_ok(),
        "cannot be read again: {stored}"
    );
    let (group, version) = meta::split_api_version(meta::api_version(&object));
    let Some(kind) = apiserver_schema::builtin().kind(group, version, meta::kind(&object)) else {
        return;
    };
    if apiserver_schema::decode(&mut object, kind, FieldValidation::Warn).is_ok() {
        apiserver_schema::default(&mut object, kind);
        drop(protobuf::encode(&object));
    }
}

pub fn json(input: &[u8]) {
    if let Ok(parsed) = keelson_formats::json::parse_json(input, &Limits::default()) {
        check_stored(parsed.value);
    }
}

pub fn json_seeds() -> Vec<Vec<u8>> {
    let mut seeds =
        texts(&[r#"{"a":"\ud83d\ude00\u0000","a":[-0.5e+3,18446744073709551615,null,false]}"#]);
    seeds.extend(objects().map(|object| object.to_string().into_bytes()));
    seeds
}

pub fn protobuf(input: &[u8]) {
    if let Ok(object) = protobuf::decode(input) {
        check_stored(object);
    }
}

pub fn protobuf_seeds() -> Vec<Vec<u8>> {
    objects()
        .iter()
        .map(|object| protobuf::encode(object).expect("a built-in kind").to_vec())
        .collect()
}

pub fn yaml(input: &[u8]) {
    if let Ok(parsed) = keelson_formats::yaml::parse_yaml(input, &Limits::default()) {
        check_stored(parsed.value);
    }
}

pub fn yaml_seeds() -> Vec<Vec<u8>> {
    texts(&[
        "%YAML 1.1\n%TAG !e! tag:e,2026:\n---\napiVersion: v1\nkind: ConfigMap\ndata:\n  a: |+\n    x\n\n  b: >2-\n    y\n    z\n...\n",
        "a: &a {k: 0440, l: [yes, ~, 1e3, 'it''s', \"\\x41\\u00e9\\n\"]}\nb:\n  <<: [*a]\n  ? c\n  : !!binary YQ==\n# end\n",
        "\u{feff}- - a\r\n  - !e!x b: c\r\n- !<tag:yaml.org,2002:int> \"1\"\r\n",
    ])
}

/// The input as each type of patch, on a pod.
pub fn patches(input: &[u8]) {
    let Ok(document) =
        keelson_formats::json::parse_json(input, &Limits::default()).map(|parsed| parsed.value)
    else {
        return;
    };
    let kind = apiserver_schema::builtin()
        .kind("", "v1", "Pod")
        .expect("a built-in kind");
    let [mut by_operations, mut merged, mut strategic] = [pod(), pod(), pod()];
    if patch::json_patch(&mut by_operations, &document).is_err() {
        assert_eq!(by_operations, pod(), "a patch that fails changes nothing");
    }
    keelson_objects::value::merge_patch(&mut merged, &document);
    if patch::strategic_merge(&mut strategic, &document, &kind).is_err() {
        assert_eq!(strategic, pod(), "a patch that fails changes nothing");
    }
    [by_operations, merged, strategic]
        .into_iter()
        .for_each(check_stored);
}

pub fn patch_seeds() -> Vec<Vec<u8>> {
    texts(&[
        r#"[{"op":"copy","from":"/spec","path":"/spec/containers/-1"},{"op":"move","from":"/metadata/labels/a","path":"/a~1b"}]"#,
        r#"[{"op":"test","path":"/kind","value":"Pod"},{"op":"add","path":"/spec/volumes/-"},{"op":"remove","path":"/metadata"}]"#,
        r#"{"metadata":{"labels":{"a":null},"$deleteFromPrimitiveList/finalizers":["a/a"],"finalizers":["a/c"]}}"#,
        r#"{"spec":{"$setElementOrder/containers":[{"name":"b"},{"name":"a"}],"containers":[{"name":"b"},{"name":"a","env":[{"name":"A","$patch":"delete"}]}]}}"#,
        r#"{"spec":{"volumes":[{"name":"v","$retainKeys":["name","secret"],"secret":{"$patch":"replace"}}]}}"#,
    ])
}
