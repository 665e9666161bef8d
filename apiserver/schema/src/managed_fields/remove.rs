//! An object without some of its fields.

use keelson_objects::field_set::FieldSet;
use keelson_objects::field_set::path::PathElement;
use serde_json::{Value, json};

use super::schema_node::{Form, SchemaNode};
use super::{Malformed, list};

/// What is left of a value; None where nothing is.
pub(super) fn remove(
    schema_node: SchemaNode<'_>,
    value: &Value,
    fields: &FieldSet,
) -> Result<Option<Value>, Malformed> {
    if fields.is_empty() {
        return Ok(Some(value.clone()));
    }
    match (schema_node.form(value), value) {
        // The set is of a time at which the parts had owners.
        (Form::Whole, Value::Object(_) | Value::Array(_)) => Ok(None),
        (Form::Members, Value::Object(members)) if !members.is_empty() => {
            let mut left = serde_json::Map::new();
            for (name, value) in members {
                let element = PathElement::Field(name.clone());
                let kept = match fields.get(&element) {
                    Some(node) if node.member => None,
                    Some(node) => {
                        let left = remove(schema_node.member(name).0, value, &node.below)
                            .map_err(|wrong| wrong.below(&element))?;
                        // Only its parts are named, so it stays: somebody may own it as an empty
                        // map or list.
                        left.or_else(|| {
                            Some(if value.is_array() {
                                json!([])
                            } else {
                                json!({})
                            })
                        })
                    }
                    None => Some(value.clone()),
                };
                if let Some(value) = kept {
                    left.insert(name.clone(), value);
                }
            }
            Ok((!left.is_empty()).then_some(Value::Object(left)))
        }
        (Form::Items, Value::Array(items)) if !items.is_empty() => {
            let mut left = Vec::new();
            for (element, item) in list::items(schema_node, Some(value))? {
                match fields.get(&element) {
                    Some(node) if node.member => {}
                    Some(node) => left.extend(
                        remove(schema_node.item(), item, &node.below)
                            .map_err(|wrong| wrong.below(&element))?,
                    ),
                    None => left.push(item.clone()),
                }
            }
            Ok((!left.is_empty()).then_some(Value::Array(left)))
        }
        _ => Ok(Some(value.clone())),
    }
}
