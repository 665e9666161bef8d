//! What volumes and claims have in common: the validation and the columns of sizes, modes and
//! classes.

use keelson_formats::quantity::Quantity;
use keelson_volumes::storage::{BETA_CLASS, BETA_DEFAULT_CLASS, DEFAULT_CLASS};
use serde_json::Value;

use super::{Errors, Path};
use crate::fields::Fields;

/// Access modes with their short names, in the order in which they are shown.
const MODES: &[(&str, &str)] = &[
    ("ReadWriteOnce", "RWO"),
    ("ReadOnlyMany", "ROX"),
    ("ReadWriteMany", "RWX"),
    ("ReadWriteOncePod", "RWOP"),
];

pub fn access_modes(spec: &Value, path: &Path, errors: &mut Errors) {
    let path = path.child("accessModes");
    let known: Vec<&str> = MODES.iter().map(|(mode, _)| *mode).collect();
    for mode in spec
        .strings("accessModes")
        .filter(|mode| !known.contains(mode))
    {
        errors.not_supported(&path, mode, &known);
    }
    let is_exclusive = |mode: &str| mode == "ReadWriteOncePod";
    let mut modes = spec
        .strings("accessModes")
        .filter(|mode| known.contains(mode));
    if spec.strings("accessModes").any(is_exclusive) && modes.any(|mode| !is_exclusive(mode)) {
        errors.forbidden(
            &path,
            "may not use ReadWriteOncePod with other access modes",
        );
    }
}

pub fn volume_mode(spec: &Value, path: &Path, errors: &mut Errors) {
    const VOLUME_MODES: &[&str] = &["Block", "Filesystem"];
    let mode = spec.text("volumeMode");
    if spec.present("volumeMode") && !VOLUME_MODES.contains(&mode) {
        errors.not_supported(&path.child("volumeMode"), mode, VOLUME_MODES);
    }
}

pub fn positive(size: &Quantity, path: &Path, errors: &mut Errors) {
    if size.is_zero() || size.is_negative() {
        errors.invalid(path, size.to_string(), "must be greater than zero");
    }
}

/// `RWO,ROX`.
pub fn short_modes(holder: &Value) -> String {
    let has = |mode: &str| holder.strings("accessModes").any(|own| own == mode);
    MODES
        .iter()
        .filter(|(mode, _)| has(mode))
        .map(|(_, short)| *short)
        .collect::<Vec<_>>()
        .join(",")
}

pub fn class(object: &Value) -> &str {
    match object.at(&["metadata", "annotations"]).text(BETA_CLASS) {
        "" => object.sub("spec").text("storageClassName"),
        class => class,
    }
}

/// Whether claims that name no class get this one.
pub fn is_default_class(class: &Value) -> bool {
    let annotations = class.at(&["metadata", "annotations"]);
    [DEFAULT_CLASS, BETA_DEFAULT_CLASS]
        .iter()
        .any(|key| annotations.text(key) == "true")
}

/// The phase, or that the object is about to go.
pub fn phase(object: &Value) -> &str {
    match object.sub("metadata").present("deletionTimestamp") {
        true => "Terminating",
        false => object.sub("status").text("phase"),
    }
}

pub fn or_unset(text: &str) -> &str {
    if text.is_empty() { "<unset>" } else { text }
}

/// Returns a deprecation warning if a claim or a volume names its StorageClass in the beta
/// annotation.
pub fn class_warning(object: &Value) -> Option<String> {
    let advice = "deprecated since v1.8; use \"storageClassName\" attribute instead";
    object
        .at(&["metadata", "annotations"])
        .present(BETA_CLASS)
        .then(|| format!("metadata.annotations[{BETA_CLASS}]: {advice}"))
}
