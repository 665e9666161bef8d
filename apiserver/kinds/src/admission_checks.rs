//! Whom a webhook or a policy of admission wants to hear of: rules over resources, and conditions.

use std::collections::HashSet;

use apiserver_expressions::{Compiler, Names};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, names};
use keelson_cel::Type;
use serde_json::Value;

pub const FAILURE_POLICIES: &[&str] = &["Fail", "Ignore"];
pub const MATCH_POLICIES: &[&str] = &["Equivalent", "Exact"];
pub const REINVOCATION_POLICIES: &[&str] = &["IfNeeded", "Never"];
const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const SCOPES: &[&str] = &["*", "Cluster", "Namespaced"];
const MATCH_CONDITIONS: usize = 64;

/// One of these, where it is given at all.
pub fn one_of_if_present(
    object: &Value,
    field: &str,
    supported: &[&str],
    path: &Path,
    errors: &mut Errors,
) {
    if object.present(field) && !supported.contains(&object.text(field)) {
        errors.not_supported(&path.child(field), object.text(field), supported);
    }
}

/// RuleWithOperations.
pub fn rule(rule: &Value, path: &Path, errors: &mut Errors) {
    let list = |field: &str| -> Vec<&str> { rule.strings(field).collect() };
    let alone = |field: &str, what: &str, errors: &mut Errors| {
        let items = list(field);
        if items.is_empty() {
            errors.required(&path.child(field), "");
        } else if items.len() > 1 && items.contains(&"*") {
            let detail = format!("if '*' is present, must not specify other {what}");
            errors.invalid(&path.child(field), rule.sub(field).clone(), detail);
        }
    };
    alone("operations", "operations", errors);
    let operations = path.child("operations");
    for (index, operation) in rule.strings("operations").enumerate() {
        if !OPERATIONS.contains(&operation) {
            errors.not_supported(&operations.index(index), operation, OPERATIONS);
        }
    }
    alone("apiGroups", "API groups", errors);
    alone("apiVersions", "API versions", errors);
    let versions = path.child("apiVersions");
    for (index, _) in rule
        .strings("apiVersions")
        .enumerate()
        .filter(|(_, version)| version.is_empty())
    {
        errors.required(&versions.index(index), "");
    }
    resources(
        rule.sub("resources"),
        &list("resources"),
        &path.child("resources"),
        errors,
    );
    one_of_if_present(rule, "scope", SCOPES, path, errors);
}

/// Resources and subresources (`pods`, `pods/*`, `*/scale`), none of which another covers.
fn resources(whole: &Value, resources: &[&str], path: &Path, errors: &mut Errors) {
    if resources.is_empty() {
        errors.required(path, "");
    }
    let (mut every_subresource, mut of_every_resource) = (HashSet::new(), HashSet::new());
    let mut names_a_resource = false;
    for (index, entry) in resources.iter().enumerate() {
        let path = path.index(index);
        let Some((resource, subresource)) = entry.split_once('/') else {
            match *entry {
                "" => errors.required(&path, ""),
                entry => names_a_resource = entry != "*",
            }
            continue;
        };
        if every_subresource.contains(resource) {
            errors.invalid(
                &path,
                *entry,
                format!("if '{resource}/*' is present, must not specify {entry}"),
            );
        }
        if of_every_resource.contains(subresource) {
            errors.invalid(
                &path,
                *entry,
                format!("if '*/{subresource}' is present, must not specify {entry}"),
            );
        }
        if subresource == "*" {
            every_subresource.insert(resource);
        }
        if resource == "*" {
            of_every_resource.insert(subresource);
        }
    }
    if resources.len() > 1 && resources.contains(&"*/*") {
        errors.invalid(
            path,
            whole.clone(),
            "if '*/*' is present, must not specify other resources",
        );
    }
    if resources.contains(&"*") && names_a_resource {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(path, whole.clone(), detail);
    }
}

/// An expression that is to give one of these types.
pub fn expression_of(
    compiler: &Compiler,
    text: &str,
    results: &[Type],
    path: &Path,
    errors: &mut Errors,
) {
    if let Some(problem) = compiler.compile(text, results).problem() {
        errors.invalid(path, text, problem);
    }
}

/// MatchConditions, whose expressions know these names.
pub fn match_conditions(conditions: &[Value], known: Names, path: &Path, errors: &mut Errors) {
    if conditions.len() > MATCH_CONDITIONS {
        errors.too_many(path, conditions.len(), MATCH_CONDITIONS);
    }
    let compiler = Compiler::new(known);
    let mut taken = HashSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let path = path.index(index);
        let expression = condition.text("expression").trim();
        if expression.is_empty() {
            errors.required(&path.child("expression"), "");
        } else {
            expression_of(
                &compiler,
                expression,
                &[Type::Bool],
                &path.child("expression"),
                errors,
            );
        }
        let (name, name_path) = (condition.text("name"), path.child("name"));
        if name.is_empty() {
            errors.required(&name_path, "");
        } else {
            errors.messages(&name_path, name, names::qualified_name(name));
            if !taken.insert(name) {
                errors.duplicate(&name_path, name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_say_each_thing_once() {
        let told = |change: Value| {
            let mut wanted = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
            for (field, value) in change.as_object().into_iter().flatten() {
                wanted[field] = value.clone();
            }
            let mut errors = Errors::new();
            rule(&wanted, &Path::root("rule"), &mut errors);
            errors
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; ")
        };
        let table = [
            (json!({}), ""),
            (json!({"resources": ["pods", "pods/*", "*/scale"]}), ""),
            (json!({"resources": ["*", "*/scale"]}), ""),
            (json!({"operations": []}), "rule.operations: Required value"),
            (
                json!({"operations": ["*", "CREATE"]}),
                r#"rule.operations: Invalid value: ["*","CREATE"]: if '*' is present, must not specify other operations"#,
            ),
            (
                json!({"operations": ["PATCH"]}),
                r#"rule.operations[0]: Unsupported value: "PATCH": supported values: "*", "CONNECT", "CREATE", "DELETE", "UPDATE""#,
            ),
            (
                json!({"resources": ["pods/*", "pods/exec"]}),
                r#"rule.resources[1]: Invalid value: "pods/exec": if 'pods/*' is present, must not specify pods/exec"#,
            ),
            (
                json!({"resources": ["*/*", "a"]}),
                r#"rule.resources: Invalid value: ["*/*","a"]: if '*/*' is present, must not specify other resources"#,
            ),
            (
                json!({"apiVersions": [""]}),
                "rule.apiVersions[0]: Required value",
            ),
        ];
        for (change, expected) in table {
            assert_eq!(told(change.clone()), expected, "{change}");
        }
    }
}
