//! `x-kubernetes-validations`: rules that the objects of a custom kind fulfil, as its schema has
//! them.
//!
//! [`check`] validates the rules themselves when a definition is written; [`Rules::evaluate`]
//! evaluates them on objects.

mod check;
pub(crate) mod declare;
mod evaluation;
mod field_path;
mod rule;

use std::sync::OnceLock;

use apiserver_schema::structural::Schema as Structural;
pub use check::check;
use declare::declare;
pub use evaluation::evaluate_default;
use keelson_cel::{Schema, Shape, escape};
use rule::Rule;

/// The rules of a kind, compiled when its first object is validated.
#[derive(Debug, Default)]
pub struct Rules(OnceLock<Option<Node>>);

/// The rules at one node, and those below it.
#[derive(Debug)]
struct Node {
    rules: Vec<Rule>,
    /// How expressions see the node.
    schema: Schema,
    /// What errors call its type.
    of: &'static str,
    /// What tells the items of a list apart.
    keys: Vec<Box<str>>,
    properties: Vec<(Box<str>, Node)>,
    /// The rules for a list's items or a map's values.
    each: Option<Box<Node>>,
}

/// None: there are no rules at or below this node.
fn compile(node: &Structural, schema: &Schema) -> Option<Node> {
    let rules = node
        .expressions
        .as_deref()
        .and_then(serde_json::Value::as_array);
    let rules: Vec<Rule> = rules
        .into_iter()
        .flatten()
        .map(|rule| Rule::compile(rule, node, schema))
        .collect();
    let below = node.items.as_deref().or(node.values());
    let each = below
        .and_then(|below| compile(below, &element(schema)?))
        .map(Box::new);
    let property = |(name, property): (&str, &Structural)| {
        Some((
            name.into(),
            compile(property, &field(schema, name, property)?)?,
        ))
    };
    let properties: Vec<(Box<str>, Node)> = node.properties().filter_map(property).collect();
    let is_needed = !rules.is_empty() || each.is_some() || !properties.is_empty();
    let keys = match &node.list {
        apiserver_schema::structural::ListType::Map(keys) => keys.to_vec(),
        _ => Vec::new(),
    };
    is_needed.then(|| Node {
        rules,
        schema: schema.clone(),
        of: node.of.name(),
        keys,
        properties,
        each,
    })
}

/// How expressions see the items of a list or the values of a map.
fn element(schema: &Schema) -> Option<Schema> {
    match &schema.shape {
        Shape::List(list) => Some(list.element.clone()),
        Shape::Map(value) => Some((**value).clone()),
        _ => None,
    }
}

/// How they see a field, also one that has no name there.
fn field(schema: &Schema, name: &str, property: &Structural) -> Option<Schema> {
    let Shape::Object(object) = &schema.shape else {
        return None;
    };
    match escape(name) {
        Some(name) => Some(object.fields.get(&*name)?.schema.clone()),
        None => Some(declare(property, property.is_embedded)?.schema),
    }
}

#[cfg(test)]
mod tests;
