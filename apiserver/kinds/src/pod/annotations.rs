//! Annotations that mean something to a pod.

use apiserver_validation::fields::Fields;
pub use apiserver_validation::pods::{MIRROR, is_mirror};
use apiserver_validation::{Errors, Path};
use serde_json::Value;

pub const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// From before tolerations were a field.
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";

pub fn validate(metadata: &Value, spec: &Value, path: &Path, errors: &mut Errors) {
    for (key, value) in metadata.entries("annotations") {
        if key == MIRROR && spec.text("nodeName").is_empty() {
            errors.invalid(
                &path.key(key),
                value,
                "must set spec.nodeName if mirror pod annotation is set",
            );
        }
        if key == DELETION_COST && !is_cost(value) {
            errors.invalid(&path.key(key), value, "must be a 32bit integer");
        }
        if key == TOLERATIONS && !value.is_empty() {
            match serde_json::from_str::<Option<Vec<Value>>>(value) {
                Ok(all) => super::placement::validate_tolerations(
                    &all.unwrap_or_default(),
                    &path.child(key),
                    errors,
                ),
                Err(error) => errors.invalid(path, key, error.to_string()),
            }
        }
        super::profile_annotations::validate(key, value, spec, path, errors);
    }
}

/// A 32-bit integer in its one canonical form.
fn is_cost(value: &str) -> bool {
    value
        .parse::<i32>()
        .is_ok_and(|cost| cost.to_string() == value)
}

pub fn validate_update(new: &Value, old: &Value, path: &Path, errors: &mut Errors) {
    super::profile_annotations::validate_update(new, old, path, errors);
    let (new, old) = (
        new.sub("annotations").sub(MIRROR),
        old.sub("annotations").sub(MIRROR),
    );
    // An empty value also marks a mirror pod.
    if new == old {
        return;
    }
    let verb = if old.is_null() {
        "add"
    } else {
        "remove or update"
    };
    errors.forbidden(
        &path.key(MIRROR),
        format!("may not {verb} mirror pod annotation"),
    );
}
