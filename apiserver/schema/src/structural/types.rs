//! Whether a value is of the type that its schema names.

use keelson_formats::path::Path;
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::failure::mistyped;
use super::model::Schema;

impl Schema {
    /// As messages name it; empty where the schema does not say.
    fn type_names(&self) -> &'static str {
        if self.int_or_string {
            "integer,string"
        } else {
            self.of.name()
        }
    }

    fn names_type(&self, name: &str) -> bool {
        self.type_names().split(',').any(|known| known == name)
    }

    pub(super) fn format(&self) -> &str {
        self.rules
            .as_ref()
            .and_then(|rules| rules.format.as_deref())
            .unwrap_or_default()
    }

    pub(super) fn check_type(&self, value: &Value, path: &Path<'_>) -> Option<FieldError> {
        let (wanted, format) = (self.type_names(), self.format());
        if wanted.is_empty() && format.is_empty() {
            return None;
        }
        let (found, width) = match value {
            Value::Null => {
                return (!wanted.is_empty() && !self.nullable)
                    .then(|| mistyped(path, wanted, "null"));
            }
            Value::Bool(_) => ("boolean", ""),
            Value::String(_) => ("string", ""),
            Value::Number(number) if number.is_f64() => ("number", "float64"),
            Value::Number(_) => ("integer", "int64"),
            Value::Array(_) => ("array", ""),
            Value::Object(_) => ("object", ""),
        };
        let takes_numbers = self.names_type("number") || self.names_type("integer");
        let is_whole = || value.as_f64().is_some_and(is_json_integer);
        let fits = match found {
            "number" => self.names_type("number") || (self.names_type("integer") && is_whole()),
            "integer" => takes_numbers,
            other => self.names_type(other),
        };
        let has_text_format = matches!(value, Value::String(_) | Value::Array(_));
        if !format.is_empty() && !has_text_format && !fits && format != width {
            return Some(mistyped(path, format, width));
        }
        // The format says more about a text than its type.
        if !format.is_empty() && has_text_format && !takes_numbers {
            return None;
        }
        (!fits).then(|| mistyped(path, wanted, found))
    }
}

/// A whole number that every JSON reader keeps whole.
pub(super) fn is_json_integer(number: f64) -> bool {
    const SAFE: f64 = 9_007_199_254_740_991.0;
    number.abs() <= SAFE && number.fract() == 0.0
}
