//! The value that was there before, found for each value that is there now.
//!
//! What was wrong before and did not change is not refused (KEP-4008): an object can be corrected
//! step by step, or live on when its definition has become stricter.

use std::collections::HashMap;

use serde_json::Value;

use super::model::{ListType, Schema};

/// The former items of a list by what tells them apart. Only a list with keys has any: of others,
/// no item is the one that was there before.
pub(super) struct OldItems<'o> {
    keys: &'o [Box<str>],
    by_keys: HashMap<String, &'o Value>,
}

impl<'o> OldItems<'o> {
    pub fn new(schema: &'o Schema, old: Option<&'o Value>) -> OldItems<'o> {
        let (ListType::Map(keys), Some(Value::Array(items))) = (&schema.list, old) else {
            return OldItems {
                keys: &[],
                by_keys: HashMap::new(),
            };
        };
        OldItems {
            keys,
            by_keys: items.iter().map(|item| (name(keys, item), item)).collect(),
        }
    }

    pub fn find(&self, item: &Value) -> Option<&'o Value> {
        if self.by_keys.is_empty() {
            None
        } else {
            self.by_keys.get(&name(self.keys, item)).copied()
        }
    }
}

/// The item's values of the keys, as one text.
pub(super) fn name(keys: &[Box<str>], item: &Value) -> String {
    let mut name = String::new();
    for key in keys {
        match item.get(&**key) {
            Some(value) => name.push_str(&value.to_string()),
            None => name.push('-'),
        }
        name.push(',');
    }
    name
}
