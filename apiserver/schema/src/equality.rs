//! Whether two values of a built-in type are equal, as upstream's Go types would compare.
//!
//! A field that is no pointer cannot tell its zero value from absence; a pointer can. An entry of a
//! map is there even if it is empty. Either side may be as an earlier release or the server's own
//! code wrote it, and so not canonical.

use keelson_formats::quantity::Quantity;
use keelson_objects::value::{equal, member};
use serde_json::Value;

use super::model::{FieldFlags, Shape};
use super::{SchemaRef, canonical_bytes, normalize};

/// Upstream's `Semantic.DeepEqual`, which decides about immutable fields and generations: `1Gi` is
/// `1073741824`.
pub fn equivalent(left: &Value, right: &Value, schema: SchemaRef<'_>) -> bool {
    Comparison { by_amount: true }.values(left, right, schema)
}

/// Whether upstream would store the same bytes of both, so that an update from one to the other is
/// none.
pub fn identical(left: &Value, right: &Value, schema: SchemaRef<'_>) -> bool {
    Comparison { by_amount: false }.values(left, right, schema)
}

/// Spells as `model` does whatever in `value` is [`equivalent`] to its part of `model`. Afterwards
/// any two parts of them can be compared as plain JSON, by code that knows no schema.
pub fn respell(value: &mut Value, model: &Value, schema: SchemaRef<'_>) {
    if equal(value, model) {
        return;
    }
    if equivalent(value, model, schema) {
        return value.clone_from(model);
    }
    match (value, model) {
        (Value::Object(members), Value::Object(models)) => {
            members.retain(|name, own| {
                let Some(schema) = below(schema, name) else {
                    return true;
                };
                match models.get(name) {
                    Some(model) => respell(own, model, schema),
                    None => return !is_like_absent(own, schema),
                }
                true
            });
            for (name, model) in models {
                if !members.contains_key(name)
                    && below(schema, name).is_some_and(|schema| is_like_absent(model, schema))
                {
                    members.insert(name.clone(), model.clone());
                }
            }
        }
        (Value::Array(items), Value::Array(models)) => {
            let Some(schema) = schema.items() else { return };
            items
                .iter_mut()
                .zip(models)
                .for_each(|(item, model)| respell(item, model, schema));
        }
        _ => {}
    }
}

fn below<'d>(schema: SchemaRef<'d>, name: &str) -> Option<SchemaRef<'d>> {
    schema
        .property(name)
        .or_else(|| schema.additional_properties())
}

/// Whether a member with this value says no more than its absence.
fn is_like_absent(value: &Value, schema: SchemaRef<'_>) -> bool {
    // What is no field is an entry of a map.
    let Some(field) = schema.field() else {
        return false;
    };
    if value.is_null() || field.flags.has(FieldFlags::POINTER) {
        return value.is_null();
    }
    match (schema.shape(), value) {
        (Shape::Object | Shape::Map, Value::Object(members)) => {
            members.iter().all(|(name, value)| {
                schema
                    .property(name)
                    .is_some_and(|schema| is_like_absent(value, schema))
            })
        }
        (Shape::List, Value::Array(items)) => items.is_empty(),
        (Shape::Bytes, Value::String(text)) => text.is_empty(),
        _ => *value == normalize::zero(schema.definitions(), schema.node_id()),
    }
}

#[derive(Clone, Copy)]
struct Comparison {
    by_amount: bool,
}

impl Comparison {
    fn values(self, left: &Value, right: &Value, schema: SchemaRef<'_>) -> bool {
        match (schema.shape(), left, right) {
            (Shape::Object | Shape::Map, Value::Object(_), Value::Object(_)) => {
                self.members(left, right, schema)
            }
            (Shape::List, Value::Array(left), Value::Array(right)) => {
                let same = |(left, right)| {
                    schema
                        .items()
                        .is_some_and(|schema| self.values(left, right, schema))
                };
                left.len() == right.len() && left.iter().zip(right).all(same)
            }
            _ if equal(left, right) => true,
            (Shape::Quantity, ..) => self.amounts(left, right, |exact| exact),
            (Shape::Bytes, ..) => {
                canonical_bytes(left).as_ref().unwrap_or(left)
                    == canonical_bytes(right).as_ref().unwrap_or(right)
            }
            (_, Value::Null, other) | (_, other, Value::Null) => is_like_absent(other, schema),
            _ => false,
        }
    }

    fn members(self, left: &Value, right: &Value, schema: SchemaRef<'_>) -> bool {
        let is_resources = normalize::is_resource_list(schema.definitions(), schema.node_id());
        let may_lack = |name: &str, value| {
            below(schema, name).is_some_and(|schema| is_like_absent(value, schema))
        };
        let agrees = |(name, own): (&String, _)| match member(right, name) {
            // Most members are, and then their schema need not be found.
            Some(other) if equal(own, other) => true,
            Some(other) if is_resources => self.amounts(own, other, Quantity::rounded_to_milli),
            Some(other) => {
                below(schema, name).is_some_and(|schema| self.values(own, other, schema))
            }
            None => may_lack(name, own),
        };
        left.as_object().into_iter().flatten().all(agrees)
            && right
                .as_object()
                .into_iter()
                .flatten()
                .all(|(name, other)| member(left, name).is_some() || may_lack(name, other))
    }

    fn amounts(self, left: &Value, right: &Value, round: fn(Quantity) -> Quantity) -> bool {
        let [Ok(left), Ok(right)] =
            [left, right].map(|value| Quantity::from_value(value).map(round))
        else {
            return false;
        };
        left == right && (self.by_amount || left.to_string() == right.to_string())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::builtin;

    fn pod_spec() -> SchemaRef<'static> {
        builtin()
            .definition("io.k8s.api.core.v1.PodSpec")
            .expect("a built-in type")
    }

    #[test]
    fn pointers_and_entries_of_maps_differ_from_absence() {
        let table = [
            (
                json!({"hostNetwork": false, "nodeName": "", "volumes": [], "nodeSelector": {}, "priority": null}),
                true,
            ),
            (json!({"automountServiceAccountToken": false}), false),
            (json!({"priority": 0}), false),
            (json!({"runtimeClassName": ""}), false),
            (json!({"dnsConfig": {}}), false),
            (json!({"nodeSelector": {"a": ""}}), false),
            (json!({"overhead": {"cpu": "0"}}), false),
            (json!({"containers": [{}]}), false),
        ];
        for (spec, expected) in table {
            for compare in [equivalent, identical] {
                assert_eq!(compare(&spec, &json!({}), pod_spec()), expected, "{spec}");
                assert_eq!(compare(&json!({}), &spec, pod_spec()), expected, "{spec}");
            }
        }
    }

    #[test]
    fn quantities_are_equivalent_by_amount_and_identical_by_canonical_text() {
        let table = [
            ("1Gi", "1073741824", true, false),
            ("1", "1000m", true, true),
            ("100u", "1m", true, true),
            ("1G", "1Gi", false, false),
        ];
        for (left, right, is_equivalent, is_identical) in table {
            let [left, right] = [left, right].map(|amount| json!({"overhead": {"memory": amount}}));
            assert_eq!(
                equivalent(&left, &right, pod_spec()),
                is_equivalent,
                "{left} {right}"
            );
            assert_eq!(
                identical(&left, &right, pod_spec()),
                is_identical,
                "{left} {right}"
            );
        }
        let [left, right] =
            ["1Gi", "1073741824"].map(|text| json!({"nodeSelector": {"memory": text}}));
        assert!(
            !equivalent(&left, &right, pod_spec()),
            "a label is no quantity"
        );
    }

    #[test]
    fn respelling_leaves_only_real_differences() {
        let mut old = json!({"priority": 0, "hostPID": false, "containers": [
            {"image": "a", "resources": {"limits": {"memory": "1Gi", "cpu": "1"}}}, {"name": "b"}]});
        let new = json!({"containers": [
            {"image": "b", "resources": {"limits": {"memory": "1073741824", "cpu": "2"}}}, {"name": "b", "resources": {}}]});
        respell(&mut old, &new, pod_spec());
        let expected = json!({"priority": 0, "containers": [
            {"image": "a", "resources": {"limits": {"memory": "1073741824", "cpu": "1"}}}, {"name": "b", "resources": {}}]});
        assert_eq!(old, expected);
    }
}
