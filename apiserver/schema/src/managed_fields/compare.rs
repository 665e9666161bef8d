//! Which fields differ between two states of an object.

use std::collections::BTreeMap;

use keelson_objects::field_set::path::PathElement;
use keelson_objects::field_set::{FieldSet, Node};
use keelson_objects::value::{equal, member};
use serde_json::Value;

use super::schema_node::{Form, SchemaNode};
use super::{Malformed, list};

#[derive(Debug, Default, PartialEq)]
pub(super) struct Changes {
    /// Added or given another value.
    pub set: FieldSet,
    pub removed: FieldSet,
}

pub(super) fn compare(
    node: SchemaNode<'_>,
    old: &Value,
    new: &Value,
) -> Result<Changes, Malformed> {
    let mut changes = (Node::default(), Node::default());
    if !equal(old, new) {
        walk(node, Some(old), Some(new), &mut changes)?;
    }
    Ok(Changes {
        set: changes.0.below,
        removed: changes.1.below,
    })
}

/// Fills the nodes of one place: of what was set, and of what was removed.
fn walk(
    node: SchemaNode<'_>,
    old: Option<&Value>,
    new: Option<&Value>,
    (set, removed): &mut (Node, Node),
) -> Result<(), Malformed> {
    let Some(shown) = new.or(old) else {
        return Ok(());
    };
    let form = match (old, new) {
        // A value that changed between a scalar and an object, where the schema leaves it open.
        (Some(old), Some(new))
            if old.is_object() != new.is_object() && !old.is_null() && !new.is_null() =>
        {
            Form::Whole
        }
        _ => node.form(shown),
    };
    let is_blank = |value: Option<&Value>| match value {
        Some(Value::Object(members)) => members.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        Some(value) => value.is_null(),
        None => true,
    };
    // Between nothing, null and empty only the whole can tell.
    if matches!(form, Form::Whole) || (is_blank(old) && is_blank(new)) {
        match (old, new) {
            (Some(_), None) => removed.member = true,
            (old, new) => set.member = old != new,
        }
        return Ok(());
    }
    if matches!(form, Form::Members) {
        members(node, old, new, set, removed)?
    } else {
        items(node, old, new, set, removed)?
    }
    set.member |= old.is_none();
    removed.member |= new.is_none();
    Ok(())
}

fn members(
    node: SchemaNode<'_>,
    old: Option<&Value>,
    new: Option<&Value>,
    set: &mut Node,
    removed: &mut Node,
) -> Result<(), Malformed> {
    let [old_members, new_members] =
        [old, new].map(|side| side.and_then(Value::as_object).into_iter().flatten());
    let present =
        new_members.map(|(name, after)| (name, old.and_then(|old| member(old, name)), Some(after)));
    let gone = old_members.filter(|(name, _)| new.and_then(|new| member(new, name)).is_none());
    for (name, mut before, mut after) in
        present.chain(gone.map(|(name, before)| (name, Some(before), None)))
    {
        if before
            .zip(after)
            .is_some_and(|(before, after)| equal(before, after))
        {
            continue;
        }
        let (node, _) = node.member(name);
        if let Some(unset) = node.unset() {
            before = before.or(old.and(Some(unset)));
            after = after.or(new.and(Some(unset)));
        }
        descend(
            node,
            PathElement::Field(name.clone()),
            before,
            after,
            set,
            removed,
        )?;
    }
    Ok(())
}

fn items(
    schema_node: SchemaNode<'_>,
    old: Option<&Value>,
    new: Option<&Value>,
    set: &mut Node,
    removed: &mut Node,
) -> Result<(), Malformed> {
    let mut by_name: BTreeMap<PathElement, [Vec<&Value>; 2]> = BTreeMap::new();
    for (side, list) in [old, new].into_iter().enumerate() {
        for (element, item) in list::items(schema_node, list)? {
            by_name.entry(element).or_default()[side].push(item);
        }
    }
    for (element, [before, after]) in by_name {
        if before == after {
            continue;
        }
        if before.len() <= 1 && after.len() <= 1 {
            descend(
                schema_node.item(),
                element,
                before.first().copied(),
                after.first().copied(),
                set,
                removed,
            )?;
            continue;
        }
        // What stands twice is compared as a whole.
        let node = Node {
            member: true,
            below: FieldSet::default(),
        };
        if after.is_empty() {
            removed.below.put(element, node)
        } else {
            set.below.put(element, node)
        }
    }
    Ok(())
}

fn descend(
    node: SchemaNode<'_>,
    element: PathElement,
    old: Option<&Value>,
    new: Option<&Value>,
    set: &mut Node,
    removed: &mut Node,
) -> Result<(), Malformed> {
    let mut below = (Node::default(), Node::default());
    walk(node, old, new, &mut below).map_err(|wrong| wrong.below(&element))?;
    if !below.1.is_empty() {
        removed.below.put(element.clone(), below.1);
    }
    set.below.put(element, below.0);
    Ok(())
}
