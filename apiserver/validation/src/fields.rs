//! Reading objects that are plain JSON.
//!
//! The decoder has checked types against the schema before a strategy sees an object, so a field of
//! the wrong type reads as absent here instead of being an error a second time.

use keelson_objects::value::member;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

static NULL: Value = Value::Null;

/// For `deserialize_with`, at a list that Go writes as `null` when it is empty.
pub fn null_as_empty<'de, D: Deserializer<'de>, Item: Deserialize<'de>>(
    from: D,
) -> Result<Vec<Item>, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

pub trait Fields {
    /// The field, or `null`.
    fn sub(&self, name: &str) -> &Value;
    /// The string in the field, empty when there is none.
    fn text(&self, name: &str) -> &str;
    fn int(&self, name: &str) -> Option<i64>;
    fn flag(&self, name: &str) -> Option<bool>;
    /// The list in the field, empty when there is none.
    fn items(&self, name: &str) -> &[Value];
    fn map(&self, name: &str) -> Option<&Map<String, Value>>;
    /// Set, and not to `null`.
    fn present(&self, name: &str) -> bool;
    /// A field deeper down: `at(&["spec", "nodeName"])`.
    fn at(&self, path: &[&str]) -> &Value;

    /// The string entries of a map such as labels.
    fn entries<'a>(&'a self, name: &str) -> Box<dyn Iterator<Item = (&'a str, &'a str)> + 'a> {
        match self.map(name) {
            Some(map) => Box::new(
                map.iter()
                    .map(|(key, value)| (key.as_str(), value.as_str().unwrap_or(""))),
            ),
            None => Box::new(std::iter::empty()),
        }
    }

    /// The strings of a list such as finalizers.
    fn strings<'a>(&'a self, name: &str) -> Box<dyn Iterator<Item = &'a str> + 'a> {
        Box::new(self.items(name).iter().filter_map(Value::as_str))
    }
}

impl Fields for Value {
    fn sub(&self, name: &str) -> &Value {
        member(self, name).unwrap_or(&NULL)
    }

    fn text(&self, name: &str) -> &str {
        member(self, name).and_then(Value::as_str).unwrap_or("")
    }

    fn int(&self, name: &str) -> Option<i64> {
        member(self, name).and_then(Value::as_i64)
    }

    fn flag(&self, name: &str) -> Option<bool> {
        member(self, name).and_then(Value::as_bool)
    }

    fn items(&self, name: &str) -> &[Value] {
        member(self, name)
            .and_then(Value::as_array)
            .map_or(&[], Vec::as_slice)
    }

    fn map(&self, name: &str) -> Option<&Map<String, Value>> {
        member(self, name).and_then(Value::as_object)
    }

    fn present(&self, name: &str) -> bool {
        member(self, name).is_some_and(|value| !value.is_null())
    }

    fn at(&self, path: &[&str]) -> &Value {
        path.iter().fold(self, |value, name| value.sub(name))
    }
}

/// Writing the same objects.
pub trait FieldsMut {
    /// The object in the field, made when it is absent, null or no object.
    fn object(&mut self, name: &str) -> &mut Value;
    /// Sets the field, or removes it where the value is null; a value that is no object becomes
    /// one.
    fn put(&mut self, name: &str, value: impl Into<Value>);
    /// Sets the field when it is absent or null.
    fn put_if_absent(&mut self, name: &str, value: impl Into<Value>);
    fn remove_field(&mut self, name: &str) -> Option<Value>;
    /// The list in the field, empty when there is none.
    fn items_mut(&mut self, name: &str) -> &mut [Value];
}

impl FieldsMut for Value {
    fn object(&mut self, name: &str) -> &mut Value {
        if !self.is_object() {
            *self = Value::Object(Map::new());
        }
        // Indexing would copy the name each time.
        if member(self, name).is_none() {
            self[name] = Value::Null;
        }
        let field = self.get_mut(name).expect("it is there, or was just added");
        if !field.is_object() {
            *field = Value::Object(Map::new());
        }
        field
    }

    fn put(&mut self, name: &str, value: impl Into<Value>) {
        let value = value.into();
        if value.is_null() {
            self.remove_field(name);
            return;
        }
        if !self.is_object() {
            *self = Value::Object(Map::new());
        }
        self[name] = value;
    }

    fn put_if_absent(&mut self, name: &str, value: impl Into<Value>) {
        if !self.present(name) {
            self.put(name, value);
        }
    }

    fn remove_field(&mut self, name: &str) -> Option<Value> {
        // shift_remove keeps the order of the remaining fields, so an object reads as its author
        // wrote it
        self.as_object_mut()
            .and_then(|object| object.shift_remove(name))
    }

    fn items_mut(&mut self, name: &str) -> &mut [Value] {
        self.get_mut(name)
            .and_then(Value::as_array_mut)
            .map_or(&mut [], Vec::as_mut_slice)
    }
}

/// Whether two parts of objects say the same. `false`, `0`, `""` and `{}` differ from absence, as
/// they do in upstream's pointer fields; only null and an empty list do not.
///
/// That is equality by the schema for what a strategy is given, because the pipeline has spelled
/// the old object as the new one wherever they are equivalent. Values from anywhere else are
/// compared by their type, with `same_as`.
pub fn same(left: &Value, right: &Value) -> bool {
    let is_absent = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
    match (left, right) {
        (Value::Object(a), Value::Object(b)) => {
            a.iter().all(|(key, value)| same(value, right.sub(key)))
                && b.iter()
                    .all(|(key, value)| member(left, key).is_some() || is_absent(value))
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b))
        }
        (a, b) => a == b || (is_absent(a) && is_absent(b)),
    }
}

/// Equality by the schema of a type of `k8s.io/api`, such as `rbac.v1.Subject`.
pub fn same_as(type_name: &str, left: &Value, right: &Value) -> bool {
    let schema = apiserver_schema::builtin()
        .definition(&format!("io.k8s.api.{type_name}"))
        .expect("the name of a built-in type");
    let none = Value::Object(Map::new());
    let [left, right] = [left, right].map(|value| if value.is_null() { &none } else { value });
    apiserver_schema::equivalent(left, right, schema)
}

/// Null, or Go's zero value.
pub fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
        Value::String(text) => text.is_empty(),
        Value::Bool(set) => !set,
        Value::Number(number) => number.as_i64() == Some(0),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_null_and_an_empty_list_are_the_same_as_absence() {
        assert!(same(&json!({"a": 1, "b": []}), &json!({"a": 1})));
        assert!(same(&json!({"a": {"b": null}}), &json!({"a": {}})));
        for zero in [json!(false), json!(0), json!(""), json!({})] {
            assert!(!same(&json!({"a": zero}), &json!({})), "{zero}");
        }
        assert!(!same(&json!({"a": [1]}), &json!({"a": []})));
        assert!(!same(&json!({"a": 1}), &json!({"a": 1, "b": 2})));
        assert!(!same(&json!({"a": ""}), &json!({"a": "x"})));
    }

    #[test]
    fn putting_null_removes() {
        let mut object = json!({"a": 1, "b": 2});
        object.put("a", Value::Null);
        object.put("c", 3);
        object.put_if_absent("b", 9);
        assert_eq!(object, json!({"b": 2, "c": 3}));
        let mut nothing = Value::Null;
        nothing.object("spec").put("x", true);
        assert_eq!(nothing, json!({"spec": {"x": true}}));
    }

    #[test]
    fn reading_a_missing_field_is_quiet() {
        let object = json!({"spec": {"ports": [{"port": 80}]}});
        assert_eq!(object.at(&["spec", "nodeName"]), &Value::Null);
        assert_eq!(object.sub("spec").items("ports")[0].int("port"), Some(80));
        assert_eq!(object.sub("status").text("phase"), "");
    }
}
