//! Validates an object against its schema, with the messages of upstream's validators.
//!
//! Clients and people know the texts, so they are upstream's to the letter, also where a better one
//! could be thought of. The errors of an object come in the order of its schema, which upstream
//! leaves to chance.

use keelson_formats::path::Path;
use keelson_objects::field::FieldError;
use serde_json::{Map, Value};

use super::failure::{Findings, about, invalid, not_allowed, required, too_long, too_many};
use super::formats;
use super::model::{Additional, Rules, Schema};
use super::old::OldItems;

impl Schema {
    /// What is wrong with the value. `old` is what an update replaces: what was wrong in it already
    /// may stay. `field` is where the value lies in its object, empty for an object itself.
    pub fn validate(&self, value: &Value, old: Option<&Value>, field: &str) -> Vec<FieldError> {
        let findings = self.check_changed(value, old, &Path::Root);
        let placed = |mut error: FieldError| {
            error.field = match (field, error.field.as_str()) {
                // Go's word for a path that is not there.
                ("", "") => "<nil>".to_owned(),
                (_, "") => field.to_owned(),
                ("", _) => error.field,
                (_, inner) => format!("{field}.{inner}"),
            };
            error
        };
        findings.errors.into_iter().map(placed).collect()
    }

    fn check_changed(&self, value: &Value, old: Option<&Value>, path: &Path<'_>) -> Findings {
        let mut findings = self.check(value, old, path);
        if !findings.is_valid() && old == Some(value) {
            findings.errors.clear();
        }
        findings
    }

    fn check(&self, value: &Value, old: Option<&Value>, path: &Path<'_>) -> Findings {
        let mut findings = Findings {
            weight: 1,
            ..Findings::default()
        };
        if let Some(error) = self.check_type(value, path) {
            findings.add(error);
        }
        let rules = self.rules.as_deref();
        if !value.is_null() {
            if let Some(rules) = rules {
                findings.merge(rules.check_alternatives(value, old, path));
            }
            match value {
                Value::String(text) => {
                    let error = rules.and_then(|rules| rules.check_text(text, path));
                    error.into_iter().for_each(|error| findings.add(error));
                    if !formats::has(self.format(), text) {
                        findings.add(super::failure::mistyped(path, self.format(), text));
                    }
                }
                Value::Number(number) => findings.merge(self.check_number(number, path)),
                Value::Array(items) => findings.merge(self.check_items(items, old, path)),
                _ => {}
            }
        }
        if let Some(rules) = rules.filter(|rules| !rules.allowed.is_empty())
            && !rules.allowed.iter().any(|allowed| is_same(allowed, value))
        {
            findings.add(not_allowed(path, value, &rules.allowed));
        }
        if let Value::Object(members) = value {
            findings.merge(self.check_members(members, old, path));
        }
        findings
    }

    fn check_items(&self, items: &[Value], old: Option<&Value>, path: &Path<'_>) -> Findings {
        let mut findings = Findings {
            weight: 1,
            ..Findings::default()
        };
        if let Some(schema) = &self.items {
            let known = OldItems::new(self, old);
            for (index, item) in items.iter().enumerate() {
                findings.merge(schema.check_changed(
                    item,
                    known.find(item),
                    &Path::Index(path, index),
                ));
            }
        }
        let Some(rules) = &self.rules else {
            return findings;
        };
        let count = items.len() as i64;
        if let Some(least) = rules.item_count.least.filter(|least| count < *least) {
            findings.add(invalid(
                path,
                count,
                format!("should have at least {least} items"),
            ));
        }
        if let Some(most) = rules.item_count.most.filter(|most| count > *most) {
            findings.add(too_many(path, items.len(), most));
        }
        findings
    }

    fn check_members(
        &self,
        members: &Map<String, Value>,
        old: Option<&Value>,
        path: &Path<'_>,
    ) -> Findings {
        let mut findings = Findings::default();
        let rules = self.rules.as_deref();
        let count = members.len() as i64;
        let range = rules.map(|rules| rules.property_count).unwrap_or_default();
        if let Some(least) = range.least.filter(|least| count < *least) {
            findings.add(invalid(
                path,
                count,
                format!("should have at least {least} properties"),
            ));
        }
        if let Some(most) = range.most.filter(|most| count > *most) {
            findings.add(too_many(path, members.len(), most));
        }
        for (name, value) in members {
            let here = Path::Key(path, name);
            let was = old.and_then(|old| old.get(name));
            match (self.property(name), &self.additional) {
                (Some(schema), _) => findings.merge(schema.check_changed(value, was, &here)),
                (None, Additional::Like(schema)) => {
                    findings.merge(schema.check_changed(value, was, &here))
                }
                (None, Additional::Allowed(false)) => {
                    let text = format!("{here} in body is a forbidden property");
                    findings.add(FieldError::invalid(
                        &keelson_objects::field::Path::new(path.to_string()),
                        name.as_str(),
                        text,
                    ));
                }
                _ => {}
            }
        }
        for name in rules.into_iter().flat_map(|rules| &rules.required) {
            if !members.contains_key(&**name) {
                findings.add(required(&Path::Key(path, name)));
            }
        }
        findings
    }
}

impl Rules {
    /// The first that is broken.
    fn check_text(&self, text: &str, path: &Path<'_>) -> Option<FieldError> {
        let length = text.chars().count() as i64;
        if let Some(most) = self.length.most.filter(|most| length > *most) {
            return Some(too_long(path, most));
        }
        if let Some(least) = self.length.least.filter(|least| length < *least) {
            return Some(invalid(
                path,
                text,
                format!("should be at least {least} chars long"),
            ));
        }
        let pattern = self
            .pattern
            .as_ref()
            .filter(|pattern| !pattern.matches(text))?;
        Some(invalid(
            path,
            text,
            format!("should match '{}'", pattern.text),
        ))
    }

    /// anyOf, oneOf, allOf and not.
    fn check_alternatives(&self, value: &Value, old: Option<&Value>, path: &Path<'_>) -> Findings {
        let mut findings = Findings {
            weight: 1,
            ..Findings::default()
        };
        let validated = |schemas: &[Schema]| -> Vec<Findings> {
            schemas
                .iter()
                .map(|schema| schema.check(value, old, path))
                .collect()
        };
        let whole = keelson_objects::field::quote(&path.to_string());
        if !self.any_of.is_empty() {
            let validated = validated(&self.any_of);
            if !validated.iter().any(Findings::is_valid) {
                findings.add(about(format!(
                    "{whole} must validate at least one schema (anyOf)"
                )));
                findings.merge(closest(validated));
            }
        }
        if !self.one_of.is_empty() {
            let validated = validated(&self.one_of);
            match validated.iter().filter(|findings| findings.is_valid()).count() {
                1 => {}
                0 => {
                    let text = format!("{whole} must validate one and only one schema (oneOf). Found none valid");
                    findings.add(about(text));
                    findings.merge(closest(validated));
                }
                count => findings.add(about(format!(
                    "{whole} must validate one and only one schema (oneOf). Found {count} valid alternatives"
                ))),
            }
        }
        if !self.all_of.is_empty() {
            let validated = validated(&self.all_of);
            let valid = validated
                .iter()
                .filter(|findings| findings.is_valid())
                .count();
            let count = validated.len();
            validated.into_iter().for_each(|each| findings.merge(each));
            if valid < count {
                let none = if valid == 0 { ". None validated" } else { "" };
                findings.add(about(format!(
                    "{whole} must validate all the schemas (allOf){none}"
                )));
            }
        }
        if self
            .not
            .as_ref()
            .is_some_and(|schema| schema.check(value, old, path).is_valid())
        {
            findings.add(about(format!("{whole} must not validate the schema (not)")));
        }
        findings
    }
}

/// Returns the findings of the alternative that comes closest when none matches. The first one wins
/// a tie.
fn closest(validated: Vec<Findings>) -> Findings {
    let best = validated.into_iter().reduce(|best, next| {
        if next.weight > best.weight {
            next
        } else {
            best
        }
    });
    best.unwrap_or_default()
}

/// Numbers are the same however they are written. A null is never allowed by being named.
fn is_same(allowed: &Value, value: &Value) -> bool {
    match (allowed, value) {
        (Value::Null, _) => false,
        (Value::Number(left), Value::Number(right)) => {
            left == right || left.as_f64() == right.as_f64()
        }
        _ => allowed == value,
    }
}
