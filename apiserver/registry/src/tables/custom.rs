//! Cells of custom kinds' columns: what a JSON path leads to, as the column's type has it.

use serde_json::Value;

use super::{age, json_path};

/// `kind` is the column's type. What does not fit it is not shown.
pub fn cell(object: &Value, path: &str, kind: &str, now: i64) -> Value {
    let Some(value) = json_path::first(object, path) else {
        return Value::Null;
    };
    match (kind, value) {
        ("string", Value::String(_)) | ("boolean", Value::Bool(_)) => value.clone(),
        ("string", Value::Null) => "<no value>".into(),
        ("string", Value::Number(number)) if number.is_f64() => {
            number.as_f64().map(|number| number.to_string()).into()
        }
        ("string", other) => other.to_string().into(),
        ("integer", Value::Number(number)) => number
            .as_i64()
            .or_else(|| number.as_f64().map(|number| number as i64))
            .into(),
        ("number", Value::Number(_)) => value.clone(),
        ("date", Value::String(_)) => match age::epoch_seconds(value) {
            Some(then) => keelson_formats::durations::human_duration(now - then).into(),
            None => "<invalid>".into(),
        },
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn cells_are_of_their_columns_type() {
        let object = json!({"i": 3, "f": 2.5, "t": "text", "b": true, "l": [1, "a"], "n": null, "d": "1970-01-01T00:01:00Z"});
        let table = [
            (".i", "integer", json!(3)),
            (".f", "integer", json!(2)),
            (".f", "string", json!("2.5")),
            (".i", "string", json!("3")),
            (".l", "string", json!("[1,\"a\"]")),
            (".b", "string", json!("true")),
            (".b", "boolean", json!(true)),
            (".t", "integer", Value::Null),
            (".d", "date", json!("60s")),
            (".t", "date", json!("<invalid>")),
            (".none", "string", Value::Null),
        ];
        for (path, kind, expected) in table {
            assert_eq!(cell(&object, path, kind, 120), expected, "{path} {kind}");
        }
    }
}
