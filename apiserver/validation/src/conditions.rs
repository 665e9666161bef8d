//! The conditions of a status: one for each type, which remembers since when it says what it says.

use std::collections::HashSet;

use serde_json::Value;

use crate::fields::{Fields, FieldsMut};
use crate::{Errors, Path, meta};

pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    object
        .sub("status")
        .items("conditions")
        .iter()
        .find(|condition| condition.text("type") == kind)
}

/// The condition, if it has that status.
pub fn condition_if<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    condition(object, kind).filter(|condition| condition.text("status") == status)
}

pub fn is_ready(object: &Value) -> bool {
    condition_if(object, "Ready", "True").is_some()
}

/// Puts the condition in the place of the one of its type. `now` counts if its status is another
/// one now.
pub fn set(status: &mut Value, mut condition: Value, now: &str) {
    let mut conditions = status.items("conditions").to_vec();
    let kind = condition.text("type").to_owned();
    let present = conditions
        .iter_mut()
        .find(|present| present.text("type") == kind);
    let since = match &present {
        Some(present) if present.text("status") == condition.text("status") => {
            present.text("lastTransitionTime")
        }
        _ => now,
    };
    condition.put("lastTransitionTime", since.to_owned());
    match present {
        Some(present) => *present = condition,
        None => conditions.push(condition),
    }
    status.put("conditions", conditions);
}

/// Validates a list of `metav1.Condition`.
pub fn validate(conditions: &[Value], path: &Path, errors: &mut Errors) {
    let mut types = HashSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let (name, reason, path) = (
            condition.text("type"),
            condition.text("reason"),
            path.index(index),
        );
        if !types.insert(name) {
            errors.duplicate(&path.child("type"), name);
        }
        meta::label_name(name, &path.child("type"), errors);
        errors.one_of(
            &path.child("status"),
            condition.text("status"),
            &["False", "True", "Unknown"],
        );
        errors.non_negative(
            &path.child("observedGeneration"),
            condition.int("observedGeneration"),
        );
        for field in ["lastTransitionTime", "reason"]
            .into_iter()
            .filter(|field| condition.text(field).is_empty())
        {
            errors.required(&path.child(field), "");
        }
        if reason.starts_with(|first: char| !first.is_ascii_alphabetic())
            || reason.ends_with([',', ':'])
            || reason
                .contains(|letter: char| !letter.is_ascii_alphanumeric() && !"_,:".contains(letter))
        {
            errors.invalid(
                &path.child("reason"),
                reason,
                "a condition reason must match [A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?",
            );
        }
        for (field, limit) in [("reason", 1 << 10), ("message", 32 << 10)] {
            if condition.text(field).len() > limit {
                errors.too_long(&path.child(field), limit);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_condition_remembers_since_when_it_holds() {
        let mut status = json!({});
        let condition = |status: &str, reason: &str| json!({"type": "Good", "status": status, "reason": reason});
        let mut shown = |wanted: Value, now: &str| {
            set(&mut status, wanted, now);
            assert_eq!(status.items("conditions").len(), 1);
            let condition = &status.items("conditions")[0];
            (
                condition.text("reason").to_owned(),
                condition.text("lastTransitionTime").to_owned(),
            )
        };
        assert_eq!(
            shown(condition("True", "a"), "1"),
            ("a".to_owned(), "1".to_owned())
        );
        assert_eq!(
            shown(condition("True", "b"), "2"),
            ("b".to_owned(), "1".to_owned())
        );
        assert_eq!(
            shown(condition("False", "c"), "3"),
            ("c".to_owned(), "3".to_owned())
        );
    }
}
