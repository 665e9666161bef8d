//! Numbers of pods, which may be given as a share of all.

use serde_json::Value;

use super::{Errors, Path, names};

pub fn int_or_percent(value: &Value, path: &Path, errors: &mut Errors) {
    match value {
        Value::String(text) => errors.messages(path, text, names::percent(text)),
        number => errors.non_negative(path, number.as_i64()),
    }
}

/// The number in front of a percent sign, or the number itself.
pub fn amount(value: &Value) -> i64 {
    match value {
        Value::String(text) => text.trim_end_matches('%').parse().unwrap_or(0),
        number => number.as_i64().unwrap_or(0),
    }
}

pub fn at_most_all(value: &Value, path: &Path, errors: &mut Errors) {
    if value.is_string() && amount(value) > 100 {
        errors.invalid(path, value.clone(), "must not be greater than 100%");
    }
}
