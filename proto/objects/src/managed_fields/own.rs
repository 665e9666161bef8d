//! The fields that an object sets.

use serde_json::{Map, Value};

use super::field_set::{FieldSet, Node};
use super::place::{Form, Place};
use super::{Malformed, PathElement, list};

/// All fields of an object, of which each is a member that somebody can own.
pub(super) fn fields(place: Place<'_>, value: &Value) -> Result<FieldSet, Malformed> {
    Ok(node(place, value)?.below)
}

fn node(place: Place<'_>, value: &Value) -> Result<Node, Malformed> {
    let mut own = Node::default();
    match place.form(value) {
        Form::Whole => own.member = true,
        Form::Members => {
            for (name, value) in value.as_object().into_iter().flatten() {
                let element = PathElement::Field(name.clone());
                let (place, is_named) = place.member(name);
                let mut node = node(place, value).map_err(|wrong| wrong.below(&element))?;
                node.member |= !is_named || value.is_null() || value.as_object().is_some_and(Map::is_empty);
                own.below.put(element, node);
            }
        }
        Form::Items => {
            let mut items = list::items(place, Some(value))?;
            items.sort_by(|left, right| left.0.cmp(&right.0));
            for same in items.chunk_by(|left, right| left.0 == right.0) {
                let (element, item) = &same[0];
                // What stands twice is owned as a whole.
                let mut node = match same.len() {
                    1 => node(place.item(), item).map_err(|wrong| wrong.below(element))?,
                    _ => Node::default(),
                };
                node.member = true;
                own.below.put(element.clone(), node);
            }
        }
    }
    Ok(own)
}

/// The set with each named field a member that has members below it; the keys of maps and the items of lists stay as they are.
pub(super) fn with_named(set: &FieldSet, place: Place<'_>) -> FieldSet {
    let mut all = FieldSet::default();
    for (element, node) in &set.nodes {
        let (below, is_named) = match element {
            PathElement::Field(name) => place.member(name),
            _ => (place.item(), false),
        };
        let member = node.member || (is_named && !node.below.is_empty());
        all.put(element.clone(), Node { member, below: with_named(&node.below, below) });
    }
    all
}

/// Refuses what nobody may apply: fields that the schema does not have, and items that stand twice.
pub(super) fn check(place: Place<'_>, value: &Value) -> Result<(), Malformed> {
    match place.form(value) {
        Form::Whole => Ok(()),
        Form::Members => value.as_object().into_iter().flatten().try_for_each(|(name, value)| {
            let (below, is_named) = place.member(name);
            let is_known = is_named || !matches!(below, Place::Open) || place.takes_unknown();
            let checked = match is_known {
                true => check(below, value),
                false => Err(Malformed::new("field not declared in schema")),
            };
            checked.map_err(|wrong| wrong.below(&PathElement::Field(name.clone())))
        }),
        Form::Items => list::distinct(place, Some(value))?
            .into_iter()
            .try_for_each(|(element, item)| check(place.item(), item).map_err(|wrong| wrong.below(&element))),
    }
}
