//! Operations on JSON values: merge patches, and lookups and comparisons that are faster than the
//! library's because they hash no names.

use serde_json::{Map, Value};

/// Up to here, comparing names is quicker than hashing one.
const FEW: usize = 32;

/// As `value.get(name)`.
pub fn member<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    find(value.as_object()?, name)
}

/// As `members.get(name)`.
pub fn find<'a>(members: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    if members.len() > FEW {
        return members.get(name);
    }
    members
        .iter()
        .find(|(own, _)| *own == name)
        .map(|(_, member)| member)
}

/// As `left == right`. Two states of an object mostly have their members in one order.
pub fn equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Object(left), Value::Object(right)) => {
            left.len() == right.len()
                && left
                    .iter()
                    .zip(right)
                    .all(|((name, own), (beside, other))| match name == beside {
                        true => equal(own, other),
                        false => right.get(name).is_some_and(|other| equal(own, other)),
                    })
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len()
                && left.iter().zip(right).all(|(own, other)| equal(own, other))
        }
        _ => left == right,
    }
}

/// Applies `patch` to `object`.
pub fn merge_patch(object: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *object = patch.clone();
        return;
    };
    if !object.is_object() {
        *object = Value::Object(Map::new());
    }
    let fields = object.as_object_mut().expect("made an object above");
    // Remove the keys in one pass: each separate removal would shift all members behind it.
    if patch.values().any(Value::is_null) {
        fields.retain(|key, _| !patch.get(key).is_some_and(Value::is_null));
    }
    for (key, value) in patch.iter().filter(|(_, value)| !value.is_null()) {
        merge_patch(fields.entry(key.clone()).or_insert(Value::Null), value);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_results_are_the_librarys() {
        let many: Value = (0..=FEW)
            .map(|number| (number.to_string(), number))
            .collect();
        let values = json!([null, 1, "a", [], [1], [1, 2], [2, 1], {}, {"a": null}, {"b": null}, many,
            {"a": 1, "b": [{"c": 1, "d": 2}]}, {"b": [{"d": 2, "c": 1}], "a": 1}, {"b": [{"d": 1, "c": 2}], "a": 1}]);
        let values = values.as_array().expect("a list");
        for left in values {
            for right in values {
                assert_eq!(equal(left, right), left == right, "{left} {right}");
            }
            for name in ["a", "b", "7", ""] {
                assert_eq!(member(left, name), left.get(name));
            }
        }
    }

    #[test]
    fn the_rfcs_examples_hold() {
        let table = [
            (json!({"a": "b"}), json!({"a": "c"}), json!({"a": "c"})),
            (
                json!({"a": "b"}),
                json!({"b": "c"}),
                json!({"a": "b", "b": "c"}),
            ),
            (json!({"a": "b"}), json!({"a": null}), json!({})),
            (json!({"a": ["b"]}), json!({"a": "c"}), json!({"a": "c"})),
            (
                json!({"a": {"b": "c"}}),
                json!({"a": {"b": "d", "c": null}}),
                json!({"a": {"b": "d"}}),
            ),
            (
                json!({"a": "foo"}),
                json!({"a": {"bb": {"ccc": null}}}),
                json!({"a": {"bb": {}}}),
            ),
            (
                json!({"e": null}),
                json!({"a": 1}),
                json!({"e": null, "a": 1}),
            ),
        ];
        for (mut object, patch, expected) in table {
            merge_patch(&mut object, &patch);
            assert_eq!(object, expected);
        }
    }
}
