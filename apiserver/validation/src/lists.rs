//! Rules about the list in one field of an object.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, Path};
use crate::fields::Fields;

/// A list without a limit of its own.
pub const ANY: usize = usize::MAX;

/// Validates each item, unless there are more than `most`.
pub fn each(
    owner: &Value,
    field: &str,
    most: usize,
    path: &Path,
    errors: &mut Errors,
    rule: &dyn Fn(&Value, &Path, &mut Errors),
) {
    let (items, path) = (owner.items(field), path.child(field));
    if items.len() > most {
        return errors.too_many(&path, items.len(), most);
    }
    for (index, item) in items.iter().enumerate() {
        rule(item, &path.index(index), errors);
    }
}

/// Each item has a text in `key`, and no two have the same.
pub fn keyed(owner: &Value, field: &str, key: &str, path: &Path, errors: &mut Errors) {
    let mut seen = HashSet::new();
    for (index, item) in owner.items(field).iter().enumerate() {
        match item.text(key) {
            "" => errors.required(&path.child(field).index(index).child(key), ""),
            text if !seen.insert(text) => {
                errors.duplicate(&path.child(field).index(index).child(key), text)
            }
            _ => {}
        }
    }
}

/// One field of every item. Two lists are compared through it, since searching one for each item of
/// the other is quadratic.
pub fn texts<'a>(items: &'a [Value], field: &str) -> HashSet<&'a str> {
    items.iter().map(|item| item.text(field)).collect()
}
