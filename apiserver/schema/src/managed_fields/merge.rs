//! An applied configuration merged into the object that is there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use keelson_objects::field_set::path::PathElement;
use keelson_objects::value::{equal, find};
use serde_json::{Map, Value};

use super::schema_node::{Form, SchemaNode};
use super::{Malformed, list};

/// The live value with what the configuration says.
pub(super) fn merge(
    node: SchemaNode<'_>,
    live: &Value,
    config: &Value,
) -> Result<Value, Malformed> {
    let has_parts = |value: &Value| match (node.form(value), value) {
        (Form::Members, Value::Object(members)) => !members.is_empty(),
        (Form::Items, Value::Array(items)) => !items.is_empty(),
        _ => false,
    };
    // A template that renders `annotations:` and nothing below it names no annotation; those of
    // others stay.
    if config.is_null() && has_parts(live) {
        return Ok(live.clone());
    }
    match (node.form(config), live, config) {
        (Form::Members, Value::Object(live), Value::Object(config)) => members(node, live, config),
        (Form::Items, Value::Array(old), Value::Array(new))
            if !old.is_empty() || !new.is_empty() =>
        {
            items(node, live, config)
        }
        _ => Ok(config.clone()),
    }
}

fn members(
    node: SchemaNode<'_>,
    live: &Map<String, Value>,
    config: &Map<String, Value>,
) -> Result<Value, Malformed> {
    let mut merged = Map::with_capacity(live.len());
    for (name, live) in live {
        let value = match find(config, name) {
            Some(value) if !equal(live, value) => merge(node.member(name).0, live, value)
                .map_err(|wrong| wrong.below(&PathElement::Field(name.clone())))?,
            _ => live.clone(),
        };
        merged.insert(name.clone(), value);
    }
    let added = config.iter().filter(|(name, _)| find(live, name).is_none());
    merged.extend(added.map(|(name, value)| (name.clone(), value.clone())));
    Ok(Value::Object(merged))
}

/// The items of the configuration in its order; those that only the live list has stay where they
/// stand among them.
fn items(node: SchemaNode<'_>, live: &Value, config: &Value) -> Result<Value, Malformed> {
    let live = list::items(node, Some(live))?;
    let config = list::distinct(node, Some(config))?;
    let mut lives: BTreeMap<&PathElement, Option<&Value>> = BTreeMap::new();
    for (element, item) in &live {
        // What stands twice is not merged, but replaced.
        lives
            .entry(element)
            .and_modify(|known| *known = None)
            .or_insert(Some(item));
    }
    let wanted: BTreeSet<&PathElement> = config.iter().map(|(element, _)| element).collect();
    // What both have, in the order in which the result has it.
    let mut shared: VecDeque<_> = config
        .iter()
        .map(|(element, _)| element)
        .filter(|element| lives.contains_key(element))
        .collect();
    let mut merged = Vec::with_capacity(live.len().max(config.len()));
    let mut done = BTreeSet::new();
    let mut live = live.iter().peekable();
    let mut config = config.iter().peekable();
    loop {
        let (there, next) = (
            live.peek().map(|(element, _)| element),
            config.peek().map(|(element, _)| element),
        );
        if there.is_none() && next.is_none() {
            return Ok(Value::Array(merged));
        }
        let is_turn = there.is_some() && there == next;
        if let Some(there) = there.filter(|_| !is_turn) {
            if !wanted.contains(there) {
                merged.extend(live.next().map(|(_, item)| (*item).clone()));
                continue;
            }
            // It comes where the configuration has it.
            if done.contains(there)
                || (next.is_some() && shared.front().is_some_and(|first| *first != there))
            {
                live.next();
                continue;
            }
        }
        let Some((element, item)) = config.next() else {
            live.next();
            continue;
        };
        merged.push(match lives.get(element) {
            Some(Some(live)) => {
                merge(node.item(), live, item).map_err(|wrong| wrong.below(element))?
            }
            _ => (*item).clone(),
        });
        done.insert(element);
        if shared.front() == Some(&element) {
            shared.pop_front();
        }
        if is_turn {
            live.next();
        }
    }
}
