//! References to other objects.

use serde_json::Value;

use super::{Errors, Path, names};
use crate::fields::Fields;

/// Kind and name, and mostly a group, of an object at a place that is known.
pub fn local(reference: &Value, path: &Path, errors: &mut Errors) {
    if reference.present("apiGroup") {
        let group = reference.text("apiGroup");
        errors.messages(
            &path.child("apiGroup"),
            group,
            names::dns1123_subdomain(group),
        );
    }
    kind_and_name(reference, path, errors);
}

/// An object in the same namespace, of a kind in a version.
pub fn versioned(reference: &Value, path: &Path, errors: &mut Errors) {
    kind_and_name(reference, path, errors);
    let version = reference.text("apiVersion");
    if version.matches('/').count() > 1 {
        errors.invalid(
            &path.child("apiVersion"),
            version,
            format!("unexpected GroupVersion string: {version}"),
        );
    }
}

pub fn kind_and_name(reference: &Value, path: &Path, errors: &mut Errors) {
    for field in ["kind", "name"] {
        let (value, path) = (reference.text(field), path.child(field));
        if value.is_empty() {
            errors.required(&path, "");
        } else {
            errors.messages(&path, value, names::path_segment(value));
        }
    }
}
