//! Which failures of pods count, are ignored, or end a Job (KEP-3329).

use std::collections::HashSet;

use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, names};
use serde_json::Value;

const RULES: usize = 20;
const EXIT_CODES: usize = 255;
const CONDITIONS: usize = 20;
const ACTIONS: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];
const OPERATORS: &[&str] = &["In", "NotIn"];
const STATUSES: &[&str] = &["False", "True", "Unknown"];

pub fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    let rules = spec.sub("podFailurePolicy").items("rules");
    let path = path.child("rules");
    if rules.len() > RULES {
        errors.too_many(&path, rules.len(), RULES);
    }
    let pod = spec.at(&["template", "spec"]);
    let containers = pod
        .items("containers")
        .iter()
        .chain(pod.items("initContainers"));
    let containers: HashSet<&str> = containers.map(|container| container.text("name")).collect();
    for (index, rule) in rules.iter().enumerate() {
        let path = path.index(index);
        let action = rule.text("action");
        if action == "FailIndex" && !spec.present("backoffLimitPerIndex") {
            errors.invalid(
                &path.child("action"),
                action,
                "requires the backoffLimitPerIndex to be set",
            );
        }
        known(action, ACTIONS, &path.child("action"), errors);
        let (codes, conditions) = (rule.sub("onExitCodes"), rule.items("onPodConditions"));
        if !codes.is_null() {
            validate_codes(codes, &containers, &path.child("onExitCodes"), errors);
        }
        validate_conditions(conditions, &path.child("onPodConditions"), errors);
        match (codes.is_null(), conditions.is_empty()) {
            (false, false) => {
                errors.invalid_whole(
                    &path,
                    "specifying both OnExitCodes and OnPodConditions is not supported",
                );
            }
            (true, true) => {
                errors.invalid_whole(
                    &path,
                    "specifying one of OnExitCodes and OnPodConditions is required",
                );
            }
            _ => {}
        }
    }
}

fn known(value: &str, known: &[&str], path: &Path, errors: &mut Errors) {
    if value.is_empty() {
        let quoted: Vec<String> = known.iter().map(|value| format!("{value:?}")).collect();
        errors.required(path, format!("valid values: [{}]", quoted.join(" ")));
    } else if !known.contains(&value) {
        errors.not_supported(path, value, known);
    }
}

fn validate_codes(codes: &Value, containers: &HashSet<&str>, path: &Path, errors: &mut Errors) {
    let operator = codes.text("operator");
    known(operator, OPERATORS, &path.child("operator"), errors);
    let container = codes.text("containerName");
    if codes.present("containerName") && !containers.contains(container) {
        let detail = "must be one of the container or initContainer names in the pod template";
        errors.invalid(&path.child("containerName"), container, detail);
    }
    let (values, path) = (codes.items("values"), path.child("values"));
    if values.is_empty() {
        errors.invalid(&path, values.to_vec(), "at least one value is required");
    } else if values.len() > EXIT_CODES {
        errors.too_many(&path, values.len(), EXIT_CODES);
    }
    let numbers: Vec<i64> = values.iter().filter_map(Value::as_i64).collect();
    let mut seen = HashSet::new();
    for (index, code) in numbers.iter().enumerate() {
        if operator == "In" && *code == 0 {
            errors.invalid(&path.index(index), 0, "must not be 0 for the In operator");
        }
        if !seen.insert(code) {
            errors.duplicate(&path.index(index), *code);
        }
    }
    if !numbers.is_sorted() {
        errors.invalid(&path, values.to_vec(), "must be ordered");
    }
}

fn validate_conditions(conditions: &[Value], path: &Path, errors: &mut Errors) {
    if conditions.len() > CONDITIONS {
        errors.too_many(path, conditions.len(), CONDITIONS);
    }
    for (index, condition) in conditions.iter().enumerate() {
        let path = path.index(index);
        let kind = condition.text("type");
        errors.messages(&path.child("type"), kind, names::qualified_name(kind));
        known(
            condition.text("status"),
            STATUSES,
            &path.child("status"),
            errors,
        );
    }
}
