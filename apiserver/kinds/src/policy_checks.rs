//! What admission policies of both kinds, and their bindings, must say in the same way.

use std::collections::HashSet;

use apiserver_expressions::{Compiler, Names, Variables};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, names, selectors};
use keelson_cel::is_identifier;
use serde_json::Value;

use super::admission_checks;

const NOT_FOUND_ACTIONS: &[&str] = &["Allow", "Deny"];

/// What a policy's expressions can name beside its variables.
pub fn names_of(spec: &Value) -> Names {
    Names {
        params: spec.present("paramKind"),
        authorizer: true,
        patches: false,
    }
}

/// Everything in a policy but what it is there for. Returns the variables, for the expressions of
/// that.
pub fn policy(spec: &Value, names: Names, path: &Path, errors: &mut Errors) -> Variables {
    errors.one_of(
        &path.child("failurePolicy"),
        spec.text("failurePolicy"),
        admission_checks::FAILURE_POLICIES,
    );
    if spec.present("paramKind") {
        parameter_kind(spec.sub("paramKind"), &path.child("paramKind"), errors);
    }
    let constraints = path.child("matchConstraints");
    if spec.present("matchConstraints") {
        resources(spec.sub("matchConstraints"), &constraints, errors);
        if spec
            .sub("matchConstraints")
            .items("resourceRules")
            .is_empty()
        {
            errors.required(&constraints.child("resourceRules"), "");
        }
    } else {
        errors.required(&constraints, "");
    }
    // They are asked first, and know no variables.
    let known = Names {
        patches: false,
        ..names
    };
    admission_checks::match_conditions(
        spec.items("matchConditions"),
        known,
        &path.child("matchConditions"),
        errors,
    );
    let variables = Variables::compile(Compiler::new(names), spec.items("variables"));
    let path = path.child("variables");
    for (index, (name, expression)) in variables.iter().enumerate() {
        let path = path.index(index);
        let (name_path, expression_path) = (path.child("name"), path.child("expression"));
        if name.trim().is_empty() {
            errors.required(&name_path, "name is not specified");
        } else if !is_identifier(name) {
            errors.invalid(&name_path, name, "name is not a valid CEL identifier");
        }
        if expression.text.trim().is_empty() {
            errors.required(&expression_path, "expression is not specified");
        } else if let Some(problem) = expression.problem() {
            errors.invalid(&expression_path, &*expression.text, problem);
        }
    }
    variables
}

/// Everything in a binding but what becomes of what the policy finds.
pub fn binding(spec: &Value, path: &Path, errors: &mut Errors) {
    let (policy, policy_path) = (spec.text("policyName"), path.child("policyName"));
    if policy.is_empty() {
        errors.required(&policy_path, "");
    } else {
        errors.messages(&policy_path, policy, names::dns1123_subdomain(policy));
    }
    if spec.present("paramRef") {
        parameter_reference(spec.sub("paramRef"), &path.child("paramRef"), errors);
    }
    if spec.present("matchResources") {
        resources(
            spec.sub("matchResources"),
            &path.child("matchResources"),
            errors,
        );
    }
}

/// MatchResources.
fn resources(criteria: &Value, path: &Path, errors: &mut Errors) {
    errors.one_of(
        &path.child("matchPolicy"),
        criteria.text("matchPolicy"),
        admission_checks::MATCH_POLICIES,
    );
    for field in ["namespaceSelector", "objectSelector"] {
        if criteria.present(field) {
            selectors::validate(criteria.sub(field), &path.child(field), errors);
        } else {
            errors.required(&path.child(field), "");
        }
    }
    for field in ["resourceRules", "excludeResourceRules"] {
        let path = path.child(field);
        for (index, rule) in criteria.items(field).iter().enumerate() {
            let (path, mut taken) = (path.index(index), HashSet::new());
            let names_path = path.child("resourceNames");
            for (index, name) in rule.strings("resourceNames").enumerate() {
                let path = names_path.index(index);
                errors.messages(&path, name, names::path_segment(name));
                if !taken.insert(name) {
                    errors.duplicate(&path, name);
                }
            }
            admission_checks::rule(rule, &path, errors);
        }
    }
}

fn parameter_kind(kind: &Value, path: &Path, errors: &mut Errors) {
    let (api_version, version_path) = (kind.text("apiVersion"), path.child("apiVersion"));
    let (group, version) = keelson_objects::meta::split_api_version(api_version);
    if api_version.is_empty() {
        errors.required(&version_path, "");
    } else if version.contains('/') {
        errors.invalid(
            &version_path,
            api_version,
            format!("unexpected GroupVersion string: {api_version}"),
        );
    } else {
        let wrong = if group.is_empty() {
            Vec::new()
        } else {
            names::dns1123_subdomain(group)
        };
        if !wrong.is_empty() {
            errors.invalid(&version_path, group, wrong.join(","));
        }
        let wrong = keelson_objects::names::dns1035_label(version);
        if version.is_empty() {
            errors.invalid(&version_path, api_version, "version must be specified");
        } else if !wrong.is_empty() {
            errors.invalid(&version_path, version, wrong.join(","));
        }
    }
    let (name, name_path) = (kind.text("kind"), path.child("kind"));
    let wrong = keelson_objects::names::dns1035_label(&name.to_lowercase());
    if name.is_empty() {
        errors.required(&name_path, "");
    } else if !wrong.is_empty() {
        let detail = format!(
            "may have mixed case, but should otherwise match: {}",
            wrong.join(",")
        );
        errors.invalid(&name_path, name, detail);
    }
}

fn parameter_reference(reference: &Value, path: &Path, errors: &mut Errors) {
    let (name, has_selector) = (reference.text("name"), reference.present("selector"));
    match (name.is_empty(), has_selector) {
        (true, false) => errors.required(path, "one of name or selector must be specified"),
        (false, true) => {
            for field in ["name", "selector"] {
                errors.forbidden(
                    &path.child(field),
                    "name and selector are mutually exclusive",
                );
            }
        }
        _ => {}
    }
    errors.messages(&path.child("name"), name, names::path_segment(name));
    selectors::validate(reference.sub("selector"), &path.child("selector"), errors);
    let action = reference.text("parameterNotFoundAction");
    errors.one_of(
        &path.child("parameterNotFoundAction"),
        action,
        NOT_FOUND_ACTIONS,
    );
}
