//! The fields that an object sets.

use keelson_objects::field_set::path::PathElement;
use keelson_objects::field_set::{FieldSet, Node};
use serde_json::{Map, Value};

use super::schema_node::{Form, SchemaNode};
use super::{Malformed, list};

/// All fields of an object, of which each is a member that somebody can own.
pub(super) fn fields(schema_node: SchemaNode<'_>, value: &Value) -> Result<FieldSet, Malformed> {
    Ok(node(schema_node, value)?.below)
}

fn node(schema_node: SchemaNode<'_>, value: &Value) -> Result<Node, Malformed> {
    let mut own = Node::default();
    match schema_node.form(value) {
        Form::Whole => own.member = true,
        Form::Members => {
            for (name, value) in value.as_object().into_iter().flatten() {
                let element = PathElement::Field(name.clone());
                let (schema_node, is_named) = schema_node.member(name);
                let mut node = node(schema_node, value).map_err(|wrong| wrong.below(&element))?;
                node.member |=
                    !is_named || value.is_null() || value.as_object().is_some_and(Map::is_empty);
                own.below.put(element, node);
            }
        }
        Form::Items => {
            let mut items = list::items(schema_node, Some(value))?;
            items.sort_by(|left, right| left.0.cmp(&right.0));
            for same in items.chunk_by(|left, right| left.0 == right.0) {
                let (element, item) = &same[0];
                // What stands twice is owned as a whole.
                let mut node = match same.len() {
                    1 => node(schema_node.item(), item).map_err(|wrong| wrong.below(element))?,
                    _ => Node::default(),
                };
                node.member = true;
                own.below.put(element.clone(), node);
            }
        }
    }
    Ok(own)
}

/// The set with each named field a member that has members below it; the keys of maps and the items
/// of lists stay as they are.
pub(super) fn with_named(set: &FieldSet, schema_node: SchemaNode<'_>) -> FieldSet {
    let mut all = FieldSet::default();
    for (element, node) in &set.nodes {
        let (below, is_named) = match element {
            PathElement::Field(name) => schema_node.member(name),
            _ => (schema_node.item(), false),
        };
        let member = node.member || (is_named && !node.below.is_empty());
        all.put(
            element.clone(),
            Node {
                member,
                below: with_named(&node.below, below),
            },
        );
    }
    all
}

/// Refuses what nobody may apply: fields that the schema does not have, and items that stand twice.
pub(super) fn check(node: SchemaNode<'_>, value: &Value) -> Result<(), Malformed> {
    match node.form(value) {
        Form::Whole => Ok(()),
        Form::Members => value
            .as_object()
            .into_iter()
            .flatten()
            .try_for_each(|(name, value)| {
                let (below, is_named) = node.member(name);
                let is_known =
                    is_named || !matches!(below, SchemaNode::Open) || node.takes_unknown();
                let checked = match is_known {
                    true => check(below, value),
                    false => Err(Malformed::new("field not declared in schema")),
                };
                checked.map_err(|wrong| wrong.below(&PathElement::Field(name.clone())))
            }),
        Form::Items => {
            list::distinct(node, Some(value))?
                .into_iter()
                .try_for_each(|(element, item)| {
                    check(node.item(), item).map_err(|wrong| wrong.below(&element))
                })
        }
    }
}
