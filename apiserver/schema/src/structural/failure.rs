//! What is found to be wrong, gathered so that the best of several alternatives can be told.

use keelson_formats::path::Path;
use keelson_objects::field;
use keelson_objects::field::FieldError;
use serde_json::Value;

/// More mistakes than anybody reads.
const LIMIT: usize = 200;

#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Each text once. The field of an error about a whole object is empty.
    pub errors: Vec<FieldError>,
    /// How many rules were looked at. Where no alternative fits, the errors of that with most are
    /// told.
    pub weight: usize,
}

impl Findings {
    pub fn add(&mut self, error: FieldError) {
        if self.errors.len() < LIMIT && !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    pub fn merge(&mut self, other: Findings) {
        other.errors.into_iter().for_each(|error| self.add(error));
        self.weight += other.weight;
    }

    pub fn is_valid(&self) -> bool {
        self.errors.is_empty()
    }
}

fn at(path: &Path<'_>) -> field::Path {
    field::Path::new(path.to_string())
}

/// `spec.replicas: Invalid value: 11: spec.replicas in body should be less than or equal to 10`
pub(super) fn invalid(
    path: &Path<'_>,
    value: impl Into<Value>,
    rule: impl std::fmt::Display,
) -> FieldError {
    FieldError::invalid(&at(path), value, format!("{path} in body {rule}"))
}

/// A value that is not what it should be; `found` says what it is.
pub(super) fn mistyped(path: &Path<'_>, wanted: &str, found: &str) -> FieldError {
    let detail = format!(
        "{path} in body must be of type {wanted}: {}",
        field::quote(found)
    );
    FieldError::type_invalid(&at(path), found, detail)
}

/// A rule about the value as a whole, which upstream tells without a field.
pub(super) fn about(detail: String) -> FieldError {
    FieldError::invalid(&field::Path::root(), "", detail)
}

pub(super) fn required(path: &Path<'_>) -> FieldError {
    FieldError::required(&at(path), "")
}

pub(super) fn too_many(path: &Path<'_>, count: usize, most: i64) -> FieldError {
    FieldError::too_many(&at(path), count, usize::try_from(most).unwrap_or_default())
}

pub(super) fn too_long(path: &Path<'_>, most: i64) -> FieldError {
    FieldError::too_long(&at(path), usize::try_from(most).unwrap_or_default())
}

pub(super) fn not_allowed(path: &Path<'_>, value: &Value, allowed: &[Value]) -> FieldError {
    let allowed: Vec<String> = allowed
        .iter()
        .map(|value| {
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        })
        .collect();
    FieldError::not_supported(&at(path), value.clone(), &allowed)
}

pub(super) fn duplicate(path: &Path<'_>, value: Value) -> FieldError {
    FieldError::duplicate(&at(path), value)
}
