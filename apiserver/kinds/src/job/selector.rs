//! How a Job finds its pods: by labels that nobody else's pods have, unless its maker chose others.

use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, selectors};
use serde_json::Value;

/// Each under its old name too, which pods and selectors of users rely on.
const NAME_LABELS: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];
const UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

/// Labels that are there already stay: if they are wrong, validation says so.
pub fn generate(job: &mut Value) {
    let expected = expected_labels(job);
    let spec = job.object("spec");
    let labels = spec.object("template").object("metadata").object("labels");
    for (key, value) in &expected {
        labels.put_if_absent(key, value.as_str());
    }
    let (key, uid) = &expected[expected.len() - 1];
    spec.object("selector")
        .object("matchLabels")
        .put_if_absent(key, uid.as_str());
}

/// A Job without labels has those of its pods.
pub fn share_labels(job: &mut Value) {
    let labels = job.at(&["spec", "template", "metadata", "labels"]).clone();
    let metadata = job.object("metadata");
    if metadata.map("labels").is_none_or(serde_json::Map::is_empty) && !labels.is_null() {
        metadata.put("labels", labels);
    }
}

/// A generated name was taken, and the Job has another now.
pub fn rename(job: &mut Value, before: &str) {
    let name = job.sub("metadata").text("name").to_owned();
    let rename = |labels: &mut Value| {
        for key in NAME_LABELS {
            if labels.text(key) == before {
                labels.put(key, name.as_str());
            }
        }
    };
    rename(
        job.object("spec")
            .object("template")
            .object("metadata")
            .object("labels"),
    );
    if job.sub("metadata").present("labels") {
        rename(job.object("metadata").object("labels"));
    }
}

fn expected_labels(job: &Value) -> Vec<(&'static str, String)> {
    let metadata = job.sub("metadata");
    let of = |keys: [&'static str; 2], value: &str| keys.map(|key| (key, value.to_owned()));
    [
        of(NAME_LABELS, metadata.text("name")),
        of(UID_LABELS, metadata.text("uid")),
    ]
    .concat()
}

pub fn validate_generated(job: &Value, errors: &mut Errors) {
    let spec = job.sub("spec");
    if spec.flag("manualSelector") == Some(true) || spec.sub("selector").is_null() {
        return;
    }
    let path = Path::root("spec");
    let template = path.child("template");
    let metadata = template.child("metadata");
    let labels_path = metadata.child("labels");
    let labels = spec.at(&["template", "metadata", "labels"]);
    let expected = expected_labels(job);
    for (key, value) in &expected {
        let (path, detail) = (labels_path.key(key), format!("must be '{value}'"));
        match labels.get(key) {
            None => errors.required(&path, detail),
            Some(found) if found != value => errors.invalid(&path, labels.clone(), detail),
            Some(_) => {}
        }
    }
    let expected: serde_json::Map<String, Value> = expected
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.into()))
        .collect();
    let selector = spec.sub("selector");
    if selectors::is_parsable(selector) && !selectors::matches(selector, &Value::Object(expected)) {
        errors.invalid(
            &path.child("selector"),
            selector.clone(),
            "`selector` not auto-generated",
        );
    }
}

/// Generated or not, it has to select the pods that the Job makes.
pub fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    let (selector, selector_path) = (spec.sub("selector"), path.child("selector"));
    if selector.is_null() {
        errors.required(&selector_path, "");
    } else {
        selectors::validate(selector, &selector_path, errors);
    }
    if selectors::is_parsable(selector) {
        crate::pod::template::must_match(
            spec.sub("template"),
            selector,
            &path.child("template"),
            errors,
        );
    }
}
