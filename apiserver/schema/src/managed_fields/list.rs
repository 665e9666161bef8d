//! What tells the items of a list apart.

use std::collections::BTreeMap;

use keelson_objects::field_set::path::{PathElement, Scalar};
use serde_json::Value;

use super::Malformed;
use super::schema_node::SchemaNode;

/// The items of a list by what they are called, in the list's order. One that stands twice is there
/// twice.
pub(super) fn items<'v>(
    node: SchemaNode<'_>,
    list: Option<&'v Value>,
) -> Result<Vec<(PathElement, &'v Value)>, Malformed> {
    let list = list
        .and_then(Value::as_array)
        .map_or(&[][..], Vec::as_slice);
    let name = |(index, item): (usize, &'v Value)| match element(node, item) {
        Ok(element) => Ok((element, item)),
        Err(problem) => Err(Malformed::new(format!("element {index}: {problem}"))),
    };
    list.iter().enumerate().map(name).collect()
}

/// The same, where no item may stand twice.
pub(super) fn distinct<'v>(
    node: SchemaNode<'_>,
    list: Option<&'v Value>,
) -> Result<Vec<(PathElement, &'v Value)>, Malformed> {
    let items = items(node, list)?;
    let mut seen = BTreeMap::new();
    for (element, _) in &items {
        if seen.insert(element, ()).is_some() {
            return Err(Malformed::new(format!(
                "duplicate entries for key {element}"
            )));
        }
    }
    Ok(items)
}

fn element(node: SchemaNode<'_>, item: &Value) -> Result<PathElement, String> {
    if matches!(node, SchemaNode::Open) {
        return Err("invalid indexing of non-associative list".to_owned());
    }
    let mut keys = node.keys().peekable();
    if keys.peek().is_none() {
        return match item {
            Value::Object(_) => {
                Err("associative list without keys has an element that's a map type".to_owned())
            }
            Value::Array(_) => {
                Err("not supported: associative list with lists as elements".to_owned())
            }
            Value::Null => Err(
                "associative list without keys has an element that's an explicit null".to_owned(),
            ),
            scalar => Ok(PathElement::Value(Scalar(scalar.clone()))),
        };
    }
    let Some(members) = item.as_object() else {
        let what = if item.is_null() {
            "a null element"
        } else {
            "non-map elements"
        };
        return Err(format!("associative list with keys may not have {what}"));
    };
    let default = |key: &str| node.item().member(key).0.default();
    // A key that is neither given nor has a default is no part of the name.
    let given = keys.filter_map(|key| {
        Some((
            key.to_owned(),
            Scalar(members.get(key).or_else(|| default(key))?.clone()),
        ))
    });
    let mut given: Vec<_> = given.collect();
    if given.is_empty() {
        let keys: Vec<_> = node.keys().map(|key| format!("{key:?}")).collect();
        return Err(format!(
            "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any \
             key fields)",
            keys.join(" ")
        ));
    }
    given.sort();
    Ok(PathElement::Key(given))
}
