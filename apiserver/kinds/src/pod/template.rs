//! Pod templates: what every workload kind has in its spec.

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, meta, selectors};
use serde_json::Value;

use super::spec::{self, SpecOf};
use super::{annotations, warnings};

/// What holds for the template of every kind.
pub fn validate(template: &Value, path: &Path, errors: &mut Errors) {
    validate_metadata(template, path, errors);
    let pod_spec = template.sub("spec");
    spec::validate(pod_spec, SpecOf::Template, &path.child("spec"), errors);
    if !pod_spec.items("ephemeralContainers").is_empty() {
        errors.forbidden(
            &path.child("spec").child("ephemeralContainers"),
            "ephemeral containers not allowed in pod template",
        );
    }
}

pub fn validate_metadata(template: &Value, path: &Path, errors: &mut Errors) {
    let metadata = template.sub("metadata");
    meta::labels(metadata.sub("labels"), &path.child("labels"), errors);
    meta::annotations(
        metadata.sub("annotations"),
        &path.child("annotations"),
        errors,
    );
    annotations::validate(
        metadata,
        template.sub("spec"),
        &path.child("annotations"),
        errors,
    );
}

/// The labels satisfy the selector of the object that makes pods of the template. No selector at
/// all selects nothing.
pub fn must_match(template: &Value, selector: &Value, path: &Path, errors: &mut Errors) {
    let labels = template.sub("metadata").sub("labels");
    if selector.is_null() || !selectors::matches(selector, labels) {
        let path = path.child("metadata");
        let shown = if labels.is_null() {
            serde_json::json!({})
        } else {
            labels.clone()
        };
        errors.invalid(
            &path.child("labels"),
            shown,
            "`selector` does not match template `labels`",
        );
    }
}

/// Pods that are to be there always: they restart always and have no end. `owner` is the kind that
/// makes them.
pub fn validate_lasting(template: &Value, owner: &str, path: &Path, errors: &mut Errors) {
    let pod_spec = template.sub("spec");
    let policy = pod_spec.text("restartPolicy");
    let path = path.child("spec");
    if policy != "Always" {
        errors.not_supported(&path.child("restartPolicy"), policy, &["Always"]);
    }
    if pod_spec.present("activeDeadlineSeconds") {
        let detail = format!("activeDeadlineSeconds in {owner} is not Supported");
        errors.forbidden(&path.child("activeDeadlineSeconds"), detail);
    }
}

/// The template of a ReplicaSet or a Deployment: its labels satisfy the selector and its pods
/// restart always.
pub fn validate_for_replicas(template: &Value, selector: &Value, path: &Path, errors: &mut Errors) {
    if !selectors::is_empty(selector) {
        must_match(template, selector, path, errors);
    }
    validate(template, path, errors);
    validate_lasting(template, "ReplicaSet", path, errors);
}

/// Warnings about `spec.template`, for an object that is new or whose spec changed.
pub fn warnings(object: &Value, old: Option<&Value>) -> Vec<String> {
    let generation = |object: &Value| object.sub("metadata").int("generation");
    if old.is_some_and(|old| generation(old) == generation(object)) {
        return Vec::new();
    }
    let spec = Path::root("spec");
    warnings::of_pod(
        object.at(&["spec", "template"]),
        Some(&spec.child("template")),
    )
}

/// What is said of the name of a new object whose pods are named after it.
pub fn name_warning(object: &Value, old: Option<&Value>) -> Option<String> {
    warnings::of_name(object, "Pod names and hostnames").filter(|_| old.is_none())
}
