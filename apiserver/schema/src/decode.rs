//! Decoding: does a JSON value fit a schema, and what is left of it when unknown fields are gone.
//!
//! It behaves as upstream's typed decoder does (sigs.k8s.io/json over Go structs): the first type
//! error in Go's words, unknown fields as strict errors or warnings, `null` as absence, numbers and
//! times in canonical form. What it leaves for built-in kinds is what Go would have written again
//! (see `normalize`).

use keelson_formats::durations;
use keelson_formats::path::Path;
use keelson_formats::quantity::Quantity;
use serde_json::{Map, Value};

use super::go::{self, Layout};
use super::model::{Definitions, NodeId, Shape, TypeId};
use super::reference::SchemaRef;
use super::{canonical_bytes, normalize};

/// The query parameter `fieldValidation`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FieldValidation {
    Ignore,
    #[default]
    Warn,
    Strict,
}

/// Why a value is not what its schema says.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A value of the wrong type, in Go's words.
    #[error("{0}")]
    Type(String),
    /// Unknown and duplicate fields, where they are refused.
    #[error("strict decoding error: {}", .0.join(", "))]
    Strict(Vec<String>),
}

/// As many strict errors are named.
const MAX_STRICT_ERRORS: usize = 100;

/// Checks and prunes `value` in place; the warnings are to be sent to the client.
pub fn decode(
    value: &mut Value,
    schema: SchemaRef<'_>,
    validation: FieldValidation,
) -> Result<Vec<String>, DecodeError> {
    decode_with(value, schema, validation, &[])
}

/// Like [`decode`]; `duplicates` is what [`keelson_formats::json::parse_json`] found in the same
/// document.
pub fn decode_with(
    value: &mut Value,
    schema: SchemaRef<'_>,
    validation: FieldValidation,
    duplicates: &[String],
) -> Result<Vec<String>, DecodeError> {
    let mut decoder = Decoder {
        definitions: schema.definitions(),
        type_error: None,
        strict: duplicates.to_vec(),
        names_strict: validation != FieldValidation::Ignore,
    };
    let position = Position {
        owner: None,
        fields: Fields::Root,
    };
    decoder
        .value(value, schema.node_id(), &Path::Root, &position)
        .map_err(DecodeError::Type)?;
    if let Some(error) = decoder.type_error {
        return Err(DecodeError::Type(error));
    }
    match validation {
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Warn => Ok(decoder.strict),
        FieldValidation::Strict if decoder.strict.is_empty() => Ok(Vec::new()),
        FieldValidation::Strict => Err(DecodeError::Strict(decoder.strict)),
    }
}

/// The struct that is being filled and the fields that led to it, as Go's decoder remembers them.
#[derive(Clone, Copy)]
struct Position<'p> {
    owner: Option<TypeId>,
    fields: Fields<'p>,
}

#[derive(Clone, Copy)]
enum Fields<'p> {
    Root,
    Field(&'p Fields<'p>, &'p str),
}

impl Fields<'_> {
    fn write(&self, out: &mut String) {
        if let Fields::Field(parent, name) = self {
            parent.write(out);
            if !out.is_empty() {
                out.push('.');
            }
            out.push_str(name);
        }
    }
}

struct Decoder<'d> {
    definitions: &'d Definitions,
    /// Go goes on after a type error and reports the first.
    type_error: Option<String>,
    strict: Vec<String>,
    names_strict: bool,
}

impl Decoder<'_> {
    /// An error from here ends decoding at once: it comes from a type with a decoder of its own.
    fn value(
        &mut self,
        value: &mut Value,
        id: NodeId,
        path: &Path<'_>,
        position: &Position<'_>,
    ) -> Result<(), String> {
        let node = self.definitions.node(id);
        if value.is_null() {
            *value = normalize::zero(self.definitions, id);
        }
        match node.shape {
            Shape::Object => match value {
                Value::Object(map) => return self.object(map, TypeId(node.inner), path, position),
                other => self.mismatch(other, id, position),
            },
            Shape::Map => match value {
                Value::Object(map) => {
                    let is_resources = normalize::is_resource_list(self.definitions, id);
                    for (key, value) in map.iter_mut() {
                        if is_resources && !value.is_null() {
                            quantity(value, Quantity::rounded_to_milli)?;
                        } else {
                            self.value(value, NodeId(node.inner), &Path::Key(path, key), position)?;
                        }
                    }
                    // Zero times, which typed clients other than Go's cannot read as null.
                    if self.definitions.node(NodeId(node.inner)).shape == Shape::Time {
                        map.retain(|_, value| !value.is_null());
                    }
                }
                other => self.mismatch(other, id, position),
            },
            Shape::List => match value {
                Value::Array(items) => {
                    for (index, item) in items.iter_mut().enumerate() {
                        self.value(
                            item,
                            NodeId(node.inner),
                            &Path::Index(path, index),
                            position,
                        )?;
                    }
                }
                Value::Null => {}
                other => self.mismatch(other, id, position),
            },
            Shape::String if value.is_string() => {}
            Shape::Boolean if value.is_boolean() => {}
            Shape::Number if value.is_number() => {}
            Shape::Integer32 => match value.as_i64() {
                Some(number) if i32::try_from(number).is_ok() => {}
                _ => self.mismatch(value, id, position),
            },
            Shape::Integer64 if value.as_i64().is_some() => {}
            Shape::Bytes => match (
                value.as_str().and_then(base64_error),
                canonical_bytes(value),
            ) {
                (Some(at), _) => {
                    self.type_error
                        .get_or_insert_with(|| format!("illegal base64 data at input byte {at}"));
                }
                (None, Some(canonical)) => *value = canonical,
                (None, None) if value.is_string() => {}
                (None, None) => self.mismatch(value, id, position),
            },
            Shape::IntOrString => match value {
                Value::String(_) => {}
                other
                    if other
                        .as_i64()
                        .is_some_and(|number| i32::try_from(number).is_ok()) => {}
                other => return Err(unmarshal(other, "value", "int32")),
            },
            Shape::Quantity => return quantity(value, |exact| exact),
            Shape::Duration => {
                let text = value
                    .as_str()
                    .ok_or_else(|| unmarshal(value, "value", "string"))?;
                let nanoseconds = durations::nanoseconds(text)?;
                let unsigned =
                    durations::text(std::time::Duration::from_nanos(nanoseconds.unsigned_abs()));
                *value = if nanoseconds < 0 {
                    format!("-{unsigned}")
                } else {
                    unsigned
                }
                .into();
            }
            Shape::Time => return time(value, Layout::Seconds),
            Shape::MicroTime => return time(value, Layout::Micro),
            Shape::RawObject | Shape::FieldsV1 | Shape::Json => {}
            Shape::PropsOrArray => match value {
                Value::Object(_) => return self.value(value, NodeId(node.inner), path, position),
                Value::Array(items) => {
                    for (index, item) in items.iter_mut().enumerate() {
                        self.value(
                            item,
                            NodeId(node.inner),
                            &Path::Index(path, index),
                            position,
                        )?;
                    }
                }
                other => *other = Value::Null,
            },
            Shape::PropsOrBool => match value {
                Value::Object(_) => return self.value(value, NodeId(node.inner), path, position),
                Value::Bool(_) => {}
                _ => return Err("boolean or JSON schema expected".to_owned()),
            },
            Shape::PropsOrStringArray => match value {
                Value::Object(_) => return self.value(value, NodeId(node.inner), path, position),
                Value::Array(items) if items.iter().all(Value::is_string) => {}
                other => *other = Value::Null,
            },
            Shape::String | Shape::Boolean | Shape::Number | Shape::Integer64 => {
                self.mismatch(value, id, position)
            }
        }
        Ok(())
    }

    fn object(
        &mut self,
        map: &mut Map<String, Value>,
        id: TypeId,
        path: &Path<'_>,
        position: &Position<'_>,
    ) -> Result<(), String> {
        let definitions = self.definitions;
        let mut failed = None;
        map.retain(|key, value| {
            if failed.is_some() {
                return true;
            }
            let here = Path::Key(path, key);
            let Some(index) = definitions.find_property(id, key) else {
                let of = definitions.type_of(id);
                if let Some(additional) = of.additional {
                    failed = self.value(value, additional, &here, position).err();
                } else if !of.preserve_unknown {
                    self.unknown(&here);
                    return false;
                }
                return true;
            };
            let field = definitions.field(index);
            if value.is_null() {
                return normalize::keeps_null(definitions, field);
            }
            let inside = Position {
                owner: Some(id),
                fields: Fields::Field(&position.fields, key),
            };
            failed = self.value(value, field.node, &here, &inside).err();
            !value.is_null() && !normalize::is_omitted(definitions, field, value)
        });
        if let Some(failed) = failed {
            return Err(failed);
        }
        normalize::complete(definitions, id, map);
        Ok(())
    }

    fn unknown(&mut self, path: &Path<'_>) {
        if self.names_strict && self.strict.len() < MAX_STRICT_ERRORS {
            self.strict.push(format!("unknown field \"{path}\""));
        }
    }

    fn mismatch(&mut self, value: &Value, id: NodeId, position: &Position<'_>) {
        if self.type_error.is_some() {
            return;
        }
        let wanted = go::type_name(self.definitions, id);
        let target = match position.owner {
            None => "value".to_owned(),
            Some(owner) => {
                let go_name = self
                    .definitions
                    .text(self.definitions.type_of(owner).go_name);
                let name = go_name.split_once('.').map_or(go_name, |(_, name)| name);
                let mut fields = String::new();
                position.fields.write(&mut fields);
                format!("struct field {name}.{fields}")
            }
        };
        self.type_error = Some(unmarshal(value, &target, &wanted));
    }
}

/// `json: cannot unmarshal number 1.5 into Go struct field DeploymentSpec.spec.replicas of type
/// int32`.
fn unmarshal(value: &Value, target: &str, wanted: &str) -> String {
    let what = match value {
        Value::Null => "null".to_owned(),
        Value::Bool(_) => "bool".to_owned(),
        Value::Number(number) if matches!(wanted, "int32" | "int64") => format!("number {number}"),
        Value::Number(_) => "number".to_owned(),
        Value::String(_) => "string".to_owned(),
        Value::Array(_) => "array".to_owned(),
        Value::Object(_) => "object".to_owned(),
    };
    format!("json: cannot unmarshal {what} into Go {target} of type {wanted}")
}

fn quantity(value: &mut Value, round: fn(Quantity) -> Quantity) -> Result<(), String> {
    *value = round(Quantity::from_value(value).map_err(|error| error.to_string())?)
        .to_string()
        .into();
    Ok(())
}

fn time(value: &mut Value, layout: Layout) -> Result<(), String> {
    let text = match value {
        Value::String(text) => text,
        // The zero time, as the value under a free key.
        Value::Null => return Ok(()),
        other => return Err(unmarshal(other, "value", "string")),
    };
    let canonical = go::canonical_time(text, layout)?;
    let is_zero = matches!(
        canonical.as_str(),
        "0001-01-01T00:00:00Z" | "0001-01-01T00:00:00.000000Z"
    );
    *value = if is_zero {
        Value::Null
    } else {
        canonical.into()
    };
    Ok(())
}

/// Where standard base64 goes wrong, as Go counts it; line breaks are allowed there.
fn base64_error(text: &str) -> Option<usize> {
    let mut digits = 0;
    let mut padding = 0;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'\r' | b'\n' => {}
            b'=' if padding > 0 || digits % 4 >= 2 => {
                padding += 1;
                if digits % 4 + padding > 4 {
                    return Some(at);
                }
            }
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/' if padding == 0 => digits += 1,
            _ => return Some(at),
        }
    }
    ((digits + padding) % 4 != 0).then_some(text.len())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::builtin;

    fn kind(group: &str, version: &str, kind: &str) -> SchemaRef<'static> {
        builtin()
            .kind(group, version, kind)
            .expect("a built-in kind")
    }

    fn deployment(change: impl FnOnce(&mut Value)) -> Value {
        let mut value = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {
                "replicas": 3,
                "selector": {"matchLabels": {"app": "web"}},
                "template": {
                    "metadata": {"labels": {"app": "web"}},
                    "spec": {"containers": [{"name": "c", "image": "nginx"}]},
                },
            },
        });
        change(&mut value);
        value
    }

    fn error(mut value: Value) -> String {
        decode(
            &mut value,
            kind("apps", "v1", "Deployment"),
            FieldValidation::Strict,
        )
        .unwrap_err()
        .to_string()
    }

    #[test]
    fn type_errors_are_worded_as_go_words_them() {
        let container = "/spec/template/spec/containers/0";
        let set = |pointer: &str, key: &str, to: Value| {
            error(deployment(|value| {
                value.pointer_mut(pointer).unwrap()[key] = to
            }))
        };
        let prefix = "json: cannot unmarshal";
        for (pointer, key, to, expected) in [
            (
                "/spec",
                "replicas",
                json!("3"),
                "string into Go struct field DeploymentSpec.spec.replicas of type int32",
            ),
            (
                "/spec",
                "replicas",
                json!(1.5),
                "number 1.5 into Go struct field DeploymentSpec.spec.replicas of type int32",
            ),
            (
                "/spec",
                "replicas",
                json!(3_000_000_000_i64),
                "number 3000000000 into Go struct field DeploymentSpec.spec.replicas of type int32",
            ),
            (
                "/spec",
                "paused",
                json!("no"),
                "string into Go struct field DeploymentSpec.spec.paused of type bool",
            ),
            (
                "/spec",
                "template",
                json!([]),
                "array into Go struct field DeploymentSpec.spec.template of type v1.PodTemplateSpec",
            ),
            (
                "/metadata",
                "labels",
                json!({"a": 1}),
                "number into Go struct field ObjectMeta.metadata.labels of type string",
            ),
            (
                "/metadata",
                "labels",
                json!("a"),
                "string into Go struct field ObjectMeta.metadata.labels of type map[string]string",
            ),
            (
                container,
                "name",
                json!(1),
                "number into Go struct field Container.spec.template.spec.containers.name of type string",
            ),
            (
                container,
                "imagePullPolicy",
                json!({}),
                "object into Go struct field Container.spec.template.spec.containers.imagePullPolicy of type v1.PullPolicy",
            ),
            (
                "/spec/template/spec",
                "containers",
                json!({}),
                "object into Go struct field PodSpec.spec.template.spec.containers of type []v1.Container",
            ),
            (
                "/metadata",
                "uid",
                json!(4),
                "number into Go struct field ObjectMeta.metadata.uid of type types.UID",
            ),
        ] {
            assert_eq!(set(pointer, key, to), format!("{prefix} {expected}"));
        }
        assert_eq!(
            error(json!([])),
            "json: cannot unmarshal array into Go value of type v1.Deployment",
        );
    }

    #[test]
    fn unknown_fields_are_errors_warnings_or_nothing() {
        let value = deployment(|value| {
            value["spec"]["foo"] = json!(1);
            value["spec"]["template"]["spec"]["containers"][0]["bar"] = json!({"x": null});
        });
        let names = vec![
            r#"unknown field "spec.template.spec.containers[0].bar""#.to_owned(),
            r#"unknown field "spec.foo""#.to_owned(),
        ];
        assert_eq!(
            error(value.clone()),
            format!("strict decoding error: {}, {}", names[0], names[1]),
        );
        for (validation, expected) in [
            (FieldValidation::Warn, names),
            (FieldValidation::Ignore, vec![]),
        ] {
            let mut value = value.clone();
            let warnings =
                decode(&mut value, kind("apps", "v1", "Deployment"), validation).unwrap();
            assert_eq!(warnings, expected);
            assert_eq!(value.pointer("/spec/foo"), None);
            assert_eq!(value.pointer("/spec/template/spec/containers/0/bar"), None);
        }
    }

    #[test]
    fn what_is_left_is_what_go_would_write() {
        let mut value = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "p", "labels": {}, "annotations": null, "creationTimestamp": null},
            "spec": {
                "hostNetwork": false, "activeDeadlineSeconds": 0, "nodeName": "",
                "containers": [{
                    "name": "c", "resources": {"limits": {"cpu": "1000m", "memory": 1024}},
                    "env": [{"name": "A", "value": ""}], "args": [], "stdin": null,
                    "securityContext": {},
                }],
            },
        });
        decode(&mut value, kind("", "v1", "Pod"), FieldValidation::Strict).unwrap();
        let expected = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "p"},
            "spec": {
                "activeDeadlineSeconds": 0,
                "containers": [{
                    "name": "c", "resources": {"limits": {"cpu": "1", "memory": "1024"}}, "env": [{"name": "A"}],
                    "securityContext": {},
                }],
            },
            "status": {},
        });
        assert_eq!(value, expected);
    }

    #[test]
    fn types_with_own_decoders_fail_in_their_own_words() {
        let mut value = json!({"data": {"a": "####"}});
        let error = decode(
            &mut value,
            kind("", "v1", "Secret"),
            FieldValidation::Strict,
        )
        .unwrap_err();
        assert_eq!(error.to_string(), "illegal base64 data at input byte 0");
        let bad = error_of(json!({"metadata": {"creationTimestamp": "x"}}));
        assert!(bad.starts_with("parsing time \"x\" as"), "{bad}");
        let bad =
            error_of(json!({"spec": {"containers": [{"resources": {"limits": {"cpu": "x"}}}]}}));
        assert!(
            bad.starts_with("quantities must match the regular expression"),
            "{bad}"
        );
    }

    fn error_of(mut value: Value) -> String {
        decode(&mut value, kind("", "v1", "Pod"), FieldValidation::Strict)
            .unwrap_err()
            .to_string()
    }

    #[test]
    fn base64_is_checked_as_go_checks_it() {
        for (text, expected) in [
            ("", None),
            ("QQ==", None),
            ("QUJD", None),
            ("QU\nJD", None),
            ("Q", Some(1)),
            ("QQ=", Some(3)),
            ("QQ==Q", Some(4)),
            ("Q===", Some(1)),
        ] {
            assert_eq!(base64_error(text), expected, "{text:?}");
        }
    }

    #[test]
    fn bytes_times_and_resources_have_one_form() {
        let decoded = |name, mut value: Value| {
            decode(&mut value, kind("", "v1", name), FieldValidation::Strict).unwrap();
            value
        };
        let data = json!({"wrapped": "YW\r\nJj\nZA==\n", "stray": "QR==", "null": null, "numbers": [97, 98], "plain": "YWI="});
        let secret = decoded(
            "Secret",
            json!({"metadata": {"deletionTimestamp": "0001-01-01T00:00:00Z"}, "data": data}),
        );
        let data = json!({"wrapped": "YWJjZA==", "stray": "QQ==", "null": "", "numbers": "YWI=", "plain": "YWI="});
        assert_eq!(secret, json!({"metadata": {}, "data": data}));
        let quota = decoded(
            "ResourceQuota",
            json!({"spec": {"hard": {"cpu": 0.0001, "memory": "1.5Gi", "pods": null}}}),
        );
        assert_eq!(
            quota["spec"]["hard"],
            json!({"cpu": "1m", "memory": "1536Mi", "pods": "0"})
        );
    }
}
