//! What Go's types do to a value that passes through them: empty optional fields go, struct fields
//! always come.
//!
//! Built-in kinds are stored as upstream would store them after decoding into Go structs and
//! encoding again. So a client that sends `paused: false` and one that leaves it out make the same
//! object, and no generation is bumped. What Go writes as `null` is there as `null`, because
//! clients read such fields by key: `event["lastTimestamp"]`.

use serde_json::{Map, Value};

use super::model::{Definitions, Field, FieldFlags, NodeId, Shape, TypeId};

/// Go's zero value, for `null` in a list or map of values.
pub(super) fn zero(definitions: &Definitions, id: NodeId) -> Value {
    match definitions.node(id).shape {
        Shape::Object | Shape::Map => Value::Object(Map::new()),
        Shape::List => Value::Array(Vec::new()),
        Shape::String => Value::String(String::new()),
        Shape::Boolean => Value::Bool(false),
        Shape::Integer32 | Shape::Integer64 | Shape::IntOrString => Value::from(0),
        Shape::Number => Value::from(0.0),
        Shape::Quantity => Value::from("0"),
        Shape::Duration => Value::from("0s"),
        _ => Value::Null,
    }
}

/// Upstream rounds the amounts in these up to thousandths.
pub(super) fn is_resource_list(definitions: &Definitions, id: NodeId) -> bool {
    definitions.text(definitions.node(id).go_name) == "v1.ResourceList"
}

/// Whether a `null` that was sent stays. Of a custom resource that is so for a nullable field.
pub(super) fn keeps_null(definitions: &Definitions, field: &Field) -> bool {
    field.flags.has(FieldFlags::NULLABLE) || is_null_when_unset(definitions, field)
}

/// Go's `omitempty` would leave the field out.
pub(crate) fn is_omitted(definitions: &Definitions, field: &Field, value: &Value) -> bool {
    if !field.flags.has(FieldFlags::OMIT_EMPTY) || field.flags.has(FieldFlags::POINTER) {
        return false;
    }
    match value {
        Value::Object(map) => map.is_empty() && definitions.node(field.node).shape == Shape::Map,
        Value::Array(items) => items.is_empty(),
        Value::String(text) => {
            text.is_empty()
                && matches!(
                    definitions.node(field.node).shape,
                    Shape::String | Shape::Bytes
                )
        }
        Value::Bool(flag) => !flag,
        Value::Number(number) => {
            number.as_f64() == Some(0.0) && definitions.node(field.node).shape != Shape::IntOrString
        }
        Value::Null => true,
    }
}

/// Whether Go writes the field although it is not set. `omitempty` has no effect on a struct.
pub(crate) fn is_always_written(definitions: &Definitions, field: &Field) -> bool {
    use Shape::{Duration, IntOrString, MicroTime, Object, Quantity, RawObject, Time};
    let shape = definitions.node(field.node).shape;
    let is_struct = !field.flags.has(FieldFlags::POINTER)
        && matches!(
            shape,
            Object | Quantity | Duration | IntOrString | Time | MicroTime | RawObject
        );
    // Without a number it is no field of a stored Go type.
    field.number != 0
        && !field.flags.has(FieldFlags::OMIT_ZERO)
        && (is_struct || !field.flags.has(FieldFlags::OMIT_EMPTY))
}

pub(crate) fn is_null_when_unset(definitions: &Definitions, field: &Field) -> bool {
    use Shape::{Bytes, List, Map, MicroTime, RawObject, Time};
    let shape = definitions.node(field.node).shape;
    is_always_written(definitions, field)
        && (field.flags.has(FieldFlags::POINTER)
            || matches!(shape, List | Map | Bytes | Time | MicroTime | RawObject))
}

/// What Go writes for a field that [is always written](is_always_written) and is not set.
pub(super) fn unset(definitions: &Definitions, field: &Field) -> Value {
    if is_null_when_unset(definitions, field) {
        return Value::Null;
    }
    let mut value = zero(definitions, field.node);
    if let Value::Object(members) = &mut value {
        complete(
            definitions,
            TypeId(definitions.node(field.node).inner),
            members,
        );
    }
    value
}

/// Adds the fields that Go writes whether set or not.
pub(crate) fn complete(definitions: &Definitions, id: TypeId, map: &mut Map<String, Value>) {
    for property in definitions.properties_of(id) {
        let (field, name) = (
            definitions.field(property.field),
            definitions.text(property.name),
        );
        if is_always_written(definitions, field)
            && keelson_objects::value::find(map, name).is_none()
        {
            map.insert(name.to_owned(), unset(definitions, field));
        }
    }
}
