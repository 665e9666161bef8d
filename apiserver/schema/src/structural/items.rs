//! Sets without duplicates, and lists whose items are told apart by keys
//! (`x-kubernetes-list-type`).

use std::collections::HashMap;

use keelson_formats::path::Path;
use keelson_objects::field::FieldError;
use serde_json::{Map, Value};

use super::failure::{Findings, duplicate};
use super::model::{ListType, Schema};
use super::old::name;

impl Schema {
    /// Items that stand twice where they may not.
    pub fn check_lists(&self, object: &Value) -> Vec<FieldError> {
        let mut findings = Findings::default();
        self.walk_lists(object, &Path::Root, &mut findings);
        findings.errors
    }

    fn walk_lists(&self, value: &Value, path: &Path<'_>, findings: &mut Findings) {
        match value {
            Value::Object(members) => {
                for (name, value) in members {
                    if let Some(schema) = self.member(name) {
                        schema.walk_lists(value, &Path::Key(path, name), findings);
                    }
                }
            }
            Value::Array(items) => {
                match &self.list {
                    ListType::Atomic => {}
                    ListType::Set => repeated(items, Value::to_string).for_each(|(index, item)| {
                        findings.add(duplicate(&Path::Index(path, index), item.clone()))
                    }),
                    ListType::Map(keys) => check_keys(keys, items, path, findings),
                }
                let Some(schema) = &self.items else { return };
                for (index, item) in items.iter().enumerate() {
                    schema.walk_lists(item, &Path::Index(path, index), findings);
                }
            }
            _ => {}
        }
    }
}

fn check_keys(keys: &[Box<str>], items: &[Value], path: &Path<'_>, findings: &mut Findings) {
    if let Some((index, item)) = items
        .iter()
        .enumerate()
        .find(|(_, item)| !item.is_object() && !item.is_null())
    {
        let path = keelson_objects::field::Path::new(Path::Index(path, index).to_string());
        findings.add(FieldError::invalid(
            &path,
            item.clone(),
            "must be an object for an array of list-type map",
        ));
        return;
    }
    for (index, item) in repeated(items, |item| name(keys, item)) {
        let given = keys
            .iter()
            .filter_map(|key| Some((key.to_string(), item.get(&**key)?.clone())));
        findings.add(duplicate(
            &Path::Index(path, index),
            Value::Object(given.collect::<Map<_, _>>()),
        ));
    }
}

/// The second of each kind of item: upstream names no further ones.
fn repeated<'v>(
    items: &'v [Value],
    name: impl Fn(&Value) -> String + 'v,
) -> impl Iterator<Item = (usize, &'v Value)> + 'v {
    let mut seen: HashMap<String, usize> = HashMap::new();
    items.iter().enumerate().filter(move |(_, item)| {
        let times = seen.entry(name(item)).or_default();
        *times += 1;
        *times == 2
    })
}
