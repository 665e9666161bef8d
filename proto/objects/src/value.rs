//! What is asked of JSON values most often, without the hash that their maps take of every name.

use serde_json::{Map, Value};

/// Up to here, comparing names is quicker than hashing one.
const FEW: usize = 32;

/// As `value.get(name)`.
pub fn member<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    find(value.as_object()?, name)
}

/// As `members.get(name)`.
pub(crate) fn find<'a>(members: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    if members.len() > FEW {
        return members.get(name);
    }
    members.iter().find(|(own, _)| *own == name).map(|(_, member)| member)
}

/// As `left == right`. Two states of an object mostly have their members in one order.
pub fn equal(left: &Value, right: &Value) -> bool {
    match (left, right) {
        (Value::Object(left), Value::Object(right)) => {
            left.len() == right.len()
                && left.iter().zip(right).all(|((name, own), (beside, other))| match name == beside {
                    true => equal(own, other),
                    false => right.get(name).is_some_and(|other| equal(own, other)),
                })
        }
        (Value::Array(left), Value::Array(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(own, other)| equal(own, other))
        }
        _ => left == right,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_results_are_the_librarys() {
        let many: Value = (0..=FEW).map(|number| (number.to_string(), number)).collect();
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
}
