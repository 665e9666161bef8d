//! What the kinds that keep a number of pods have in common.

use apiserver_registry::{ScaleFields, Subresource};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, selectors};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::pod::template;

pub fn scale() -> Subresource {
    Subresource::scale(ScaleFields {
        spec_replicas: "spec.replicas".into(),
        status_replicas: "status.replicas".into(),
        selector: "spec.selector".into(),
    })
}

pub fn validate_spec(spec: &Value, path: &Path, errors: &mut Errors) {
    errors.non_negative(&path.child("replicas"), spec.int("replicas"));
    errors.non_negative(&path.child("minReadySeconds"), spec.int("minReadySeconds"));
    let selector = spec.sub("selector");
    let selector_path = path.child("selector");
    if selector.is_null() {
        errors.required(&selector_path, "");
    } else {
        selectors::validate(selector, &selector_path, errors);
        if selectors::is_empty(selector) {
            errors.invalid(
                &selector_path,
                selector.clone(),
                "empty selector is invalid for deployment",
            );
        }
    }
    if !selectors::is_parsable(selector) {
        errors.invalid(&selector_path, selector.clone(), "invalid label selector");
        return;
    }
    let (template, path) = (spec.sub("template"), path.child("template"));
    template::validate_for_replicas(template, selector, &path, errors);
}

/// Counts of a status: none negative, none above what it is a part of.
pub fn validate_status(status: &Value, counts: &[&str], parts: &[&str], errors: &mut Errors) {
    let path = Path::root("status");
    for field in counts {
        errors.non_negative(&path.child(field), status.int(field));
    }
    let count = |field: &str| status.int(field).unwrap_or(0);
    for field in parts {
        if count(field) > count("replicas") {
            errors.invalid(
                &path.child(field),
                count(field),
                "cannot be greater than status.replicas",
            );
        }
    }
}

/// Pods that have been ready for long enough are ready; `limit` is what the message calls those.
pub fn available_are_ready(status: &Value, limit: &str, errors: &mut Errors) {
    let count = |field: &str| status.int(field).unwrap_or(0);
    let available = count("availableReplicas");
    if available > count("readyReplicas") {
        let path = Path::root("status");
        errors.invalid(
            &path.child("availableReplicas"),
            available,
            format!("cannot be greater than {limit}"),
        );
    }
}

/// A controller remembers in `collisionCount` how many hashes were taken already, and never forgets
/// one.
pub fn collisions_grow(status: &Value, old: &Value, errors: &mut Errors) {
    let now = status.int("collisionCount");
    if old
        .int("collisionCount")
        .is_some_and(|before| now.is_none_or(|now| now < before))
    {
        let path = Path::root("status");
        errors.invalid(
            &path.child("collisionCount"),
            now.unwrap_or(0),
            "cannot be decremented",
        );
    }
}

pub(crate) fn keeps_selector(object: &Value, old: &Value) -> Vec<FieldError> {
    let (new, old) = (
        object.at(&["spec", "selector"]),
        old.at(&["spec", "selector"]),
    );
    Errors::of(|errors| errors.immutable(&Path::root("spec").child("selector"), new, old))
}
