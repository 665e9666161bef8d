//! What the two kinds of webhook configurations have in common, which is nearly all.

use std::collections::HashSet;

use apiserver_expressions::Names;
use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, selectors, webhooks};
use keelson_objects::field::FieldError;
use keelson_objects::names;
use serde_json::Value;

use super::admission_checks;

const REVIEW_VERSIONS: &[&str] = &["v1", "v1beta1"];
/// What a webhook of v1 may have: those of v1beta1 could have more.
const SIDE_EFFECTS: &[&str] = &["None", "NoneOnDryRun"];

pub fn of(kind: &'static str, resource: &'static str) -> Kind {
    Kind::new("admissionregistration.k8s.io", "v1", kind, resource)
        .cluster_scoped()
        .categories(&["api-extensions"])
        .with_generation()
        .columns(vec![
            cells::name_column(),
            Column::new(
                "Webhooks",
                "integer",
                "How many webhooks are in the configuration.",
                Cell::Read(|object, _| object.items("webhooks").len().into()),
            ),
            cells::age_column(),
        ])
        .strategy(ConfigurationStrategy)
}

struct ConfigurationStrategy;

impl Strategy for ConfigurationStrategy {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, _context: &Context<'_>, object: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate(object, errors))
    }
}

fn validate(object: &Value, errors: &mut Errors) {
    let mut taken = HashSet::new();
    let path = Path::root("webhooks");
    for (index, hook) in object.items("webhooks").iter().enumerate() {
        let path = path.index(index);
        webhook(hook, &path, errors);
        review_versions(hook, &path.child("admissionReviewVersions"), errors);
        let name = hook.text("name");
        if !name.is_empty() && !taken.insert(name) {
            errors.duplicate(&path.child("name"), name);
        }
    }
}

fn webhook(hook: &Value, path: &Path, errors: &mut Errors) {
    let (name, name_path) = (hook.text("name"), path.child("name"));
    let wrong = names::dns1123_subdomain(name);
    if name.is_empty() {
        errors.required(&name_path, "");
    } else if !wrong.is_empty() {
        errors.invalid(&name_path, name, wrong.join(","));
    } else if name.split('.').count() < 3 {
        errors.invalid(
            &name_path,
            name,
            "should be a domain with at least three segments separated by dots",
        );
    }
    let rules = path.child("rules");
    for (index, rule) in hook.items("rules").iter().enumerate() {
        admission_checks::rule(rule, &rules.index(index), errors);
    }
    admission_checks::one_of_if_present(
        hook,
        "failurePolicy",
        admission_checks::FAILURE_POLICIES,
        path,
        errors,
    );
    admission_checks::one_of_if_present(
        hook,
        "matchPolicy",
        admission_checks::MATCH_POLICIES,
        path,
        errors,
    );
    if !hook.present("sideEffects") {
        errors.required(
            &path.child("sideEffects"),
            format!("must specify one of {}", SIDE_EFFECTS.join(", ")),
        );
    }
    admission_checks::one_of_if_present(hook, "sideEffects", SIDE_EFFECTS, path, errors);
    if let Some(timeout) = hook
        .int("timeoutSeconds")
        .filter(|timeout| !(1..=30).contains(timeout))
    {
        errors.invalid(
            &path.child("timeoutSeconds"),
            timeout,
            "the timeout value must be between 1 and 30 seconds",
        );
    }
    for field in ["namespaceSelector", "objectSelector"] {
        selectors::validate(hook.sub(field), &path.child(field), errors);
    }
    admission_checks::one_of_if_present(
        hook,
        "reinvocationPolicy",
        admission_checks::REINVOCATION_POLICIES,
        path,
        errors,
    );
    webhooks::client_config(
        hook.sub("clientConfig"),
        &path.child("clientConfig"),
        errors,
    );
    let conditions = hook.items("matchConditions");
    admission_checks::match_conditions(
        conditions,
        Names::MATCH_CONDITIONS,
        &path.child("matchConditions"),
        errors,
    );
}

fn review_versions(hook: &Value, path: &Path, errors: &mut Errors) {
    let versions: Vec<&str> = hook.strings("admissionReviewVersions").collect();
    let known = REVIEW_VERSIONS.join(", ");
    if versions.is_empty() {
        return errors.required(path, format!("must specify one of {known}"));
    }
    for (index, version) in versions.iter().enumerate() {
        if versions[..index].contains(version) {
            errors.invalid(&path.index(index), *version, "duplicate version");
        } else {
            errors.messages(&path.index(index), version, names::dns1035_label(version));
        }
    }
    if !versions
        .iter()
        .any(|version| REVIEW_VERSIONS.contains(version))
    {
        let given = hook.sub("admissionReviewVersions").clone();
        errors.invalid(path, given, format!("must include at least one of {known}"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn hook(name: &str, change: Value) -> Value {
        let mut hook = json!({
            "name": name, "sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 10,
            "clientConfig": {"url": "https://hooks.example.com"},
        });
        for (field, value) in change.as_object().into_iter().flatten() {
            hook[field] = value.clone();
        }
        hook
    }

    fn told(hooks: Vec<Value>) -> String {
        let mut errors = Errors::new();
        validate(&json!({ "webhooks": hooks }), &mut errors);
        errors
            .into_vec()
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ")
    }

    #[test]
    fn webhooks_are_validated_in_upstreams_words() {
        let good = || hook("a.example.com", json!({}));
        assert_eq!(told(vec![good(), hook("b.example.com", json!({}))]), "");
        assert_eq!(
            told(vec![good(), good()]),
            r#"webhooks[1].name: Duplicate value: "a.example.com""#
        );
        let table = [
            (
                json!({"name": "short"}),
                r#"webhooks[0].name: Invalid value: "short": should be a domain with at least three segments separated by dots"#,
            ),
            (
                json!({"sideEffects": null}),
                "webhooks[0].sideEffects: Required value: must specify one of None, NoneOnDryRun",
            ),
            (
                json!({"sideEffects": "Some"}),
                r#"webhooks[0].sideEffects: Unsupported value: "Some": supported values: "None", "NoneOnDryRun""#,
            ),
            (
                json!({"timeoutSeconds": 31}),
                "webhooks[0].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds",
            ),
            (
                json!({"admissionReviewVersions": ["v9"]}),
                r#"webhooks[0].admissionReviewVersions: Invalid value: ["v9"]: must include at least one of v1, v1beta1"#,
            ),
            (
                json!({"matchConditions": [{"name": "x", "expression": " "}]}),
                "webhooks[0].matchConditions[0].expression: Required value",
            ),
            (
                json!({"matchConditions": [{"name": "x", "expression": "request.name"}]}),
                r#"webhooks[0].matchConditions[0].expression: Invalid value: "request.name": must evaluate to bool but got string"#,
            ),
        ];
        for (change, expected) in table {
            assert_eq!(
                told(vec![hook("a.example.com", change.clone())]),
                expected,
                "{change}"
            );
        }
    }
}
