//! What is left of an object when unknown fields are gone, and nulls that mean nothing.

use keelson_formats::path::Path;
use serde_json::{Map, Value};

use super::model::{Additional, Schema};

/// What every object has, whatever its schema says.
pub const METADATA: [&str; 3] = ["apiVersion", "kind", "metadata"];
/// As many as a response tells of.
const MAX_REPORTED_FIELDS: usize = 100;

impl Schema {
    /// Takes unknown fields out of a whole object, and nulls where there may be none. The result
    /// names up to 100, sorted, as `spec.parts[0].typo`.
    pub fn prune(&self, object: &mut Value) -> Vec<String> {
        let mut pruner = Pruner::default();
        if let Value::Object(members) = object {
            pruner.members(
                members,
                Some(self),
                true,
                self.preserves_unknown,
                &Path::Root,
            );
        }
        pruner.unknown.sort_unstable();
        pruner.unknown
    }

    /// The same for a value in an object.
    pub fn prune_value(&self, value: &mut Value) -> Vec<String> {
        let mut pruner = Pruner::default();
        pruner.value(value, Some(self), false, &Path::Root);
        pruner.unknown
    }
}

#[derive(Default)]
struct Pruner {
    unknown: Vec<String>,
}

impl Pruner {
    /// Without a schema nothing is known. `keeps`: a list around keeps what is unknown.
    fn value(&mut self, value: &mut Value, schema: Option<&Schema>, keeps: bool, path: &Path<'_>) {
        let keeps = keeps || schema.is_some_and(|schema| schema.preserves_unknown);
        match value {
            Value::Object(members) => {
                let is_whole = schema.is_some_and(|schema| schema.is_embedded);
                self.members(members, schema, is_whole, keeps, path);
            }
            Value::Array(items) => {
                let of_items = schema.and_then(|schema| schema.items.as_deref());
                if of_items.is_none() && keeps {
                    return;
                }
                for (index, item) in items.iter_mut().enumerate() {
                    self.value(item, of_items, keeps, &Path::Index(path, index));
                }
            }
            _ => {}
        }
    }

    /// `is_whole`: these are the members of a whole object.
    fn members(
        &mut self,
        members: &mut Map<String, Value>,
        schema: Option<&Schema>,
        is_whole: bool,
        keeps: bool,
        path: &Path<'_>,
    ) {
        let is_free =
            schema.is_some_and(|schema| matches!(schema.additional, Additional::Allowed(_)));
        members.retain(|name, value| {
            if is_whole && METADATA.contains(&name.as_str()) {
                return true;
            }
            let here = Path::Key(path, name);
            match schema.and_then(|schema| schema.member(name)) {
                Some(member) if value.is_null() => member.nullable || member.default.is_some(),
                Some(member) => {
                    self.value(value, Some(member), false, &here);
                    true
                }
                None if is_free => {
                    self.value(value, None, false, &here);
                    true
                }
                None if keeps => true,
                None => {
                    if self.unknown.len() < MAX_REPORTED_FIELDS {
                        self.unknown.push(here.to_string());
                    }
                    false
                }
            }
        });
    }
}
