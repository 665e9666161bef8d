//! ValidatingAdmissionPolicy (admissionregistration.k8s.io/v1): expressions that must hold for what
//! is to be stored.

mod type_checking;

use std::collections::HashSet;

use apiserver_expressions::{Compiler, Names};
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path, names};
use keelson_cel::Type;
use keelson_objects::field::FieldError;
use keelson_objects::meta;
use serde_json::Value;

use super::{admission_checks, admission_policy, policy_checks};

const REASONS: &[&str] = &["Forbidden", "Invalid", "RequestEntityTooLarge"];
const MAX_ANNOTATIONS: usize = 20;
const MAX_ANNOTATION_LENGTH: usize = 5 << 10;
const NOTHING: &str = "validations or auditAnnotations must contain at least one item";

pub fn kind() -> Kind {
    let count = Cell::Read(|policy, _| policy.sub("spec").items("validations").len().into());
    let validations = Column::new(
        "Validations",
        "integer",
        "How many expressions must hold.",
        count,
    );
    admission_policy::of(
        "ValidatingAdmissionPolicy",
        "validatingadmissionpolicies",
        validations,
    )
    .subresource(Subresource::status())
    .strategy(PolicyStrategy)
}

struct PolicyStrategy;

impl Strategy for PolicyStrategy {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn prepare_for_create(&self, context: &Context<'_>, policy: &mut Value) {
        let status = type_checking::status(context.cluster.registry(), policy.sub("spec"), 1);
        policy.put("status", status);
    }

    /// Upstream's controllers do this a moment later.
    fn prepare_for_update(&self, context: &Context<'_>, policy: &mut Value, old: &Value) {
        if !same(policy.sub("spec"), old.sub("spec")) {
            let generation = meta::generation(old) + 1;
            let status =
                type_checking::status(context.cluster.registry(), policy.sub("spec"), generation);
            for (field, value) in status.as_object().into_iter().flatten() {
                policy.object("status").put(field, value.clone());
            }
        }
    }

    fn validate(&self, _context: &Context<'_>, policy: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate(policy, errors))
    }
}

fn validate(policy: &Value, errors: &mut Errors) {
    let (spec, path) = (policy.sub("spec"), Path::root("spec"));
    let known = policy_checks::names_of(spec);
    let variables = policy_checks::policy(spec, known, &path, errors);
    let compiler = variables.known_to(Compiler::new(known));
    let of_messages = variables.known_to(Compiler::new(Names {
        authorizer: false,
        ..known
    }));

    let (validations, annotations) = (path.child("validations"), path.child("auditAnnotations"));
    if spec.items("validations").is_empty() && spec.items("auditAnnotations").is_empty() {
        errors.required(&validations, NOTHING);
        errors.required(&annotations, NOTHING);
    }
    for (index, validation) in spec.items("validations").iter().enumerate() {
        validate_validation(
            validation,
            &compiler,
            &of_messages,
            &validations.index(index),
            errors,
        );
    }
    let items = spec.items("auditAnnotations");
    if items.len() > MAX_ANNOTATIONS {
        let detail = format!("must not have more than {MAX_ANNOTATIONS} auditAnnotations");
        errors.invalid(&annotations, items.to_vec(), detail);
    }
    let mut taken = HashSet::new();
    for (index, annotation) in items.iter().enumerate() {
        let path = annotations.index(index);
        validate_annotation(annotation, meta::name(policy), &compiler, &path, errors);
        if !taken.insert(annotation.text("key")) {
            errors.duplicate(&path.child("key"), annotation.text("key"));
        }
    }
}

fn validate_validation(
    validation: &Value,
    compiler: &Compiler,
    of_messages: &Compiler,
    path: &Path,
    errors: &mut Errors,
) {
    let (expression, expression_path) = (validation.text("expression"), path.child("expression"));
    if expression.trim().is_empty() {
        errors.required(&expression_path, "expression is not specified");
    } else {
        admission_checks::expression_of(
            compiler,
            expression,
            &[Type::Bool],
            &expression_path,
            errors,
        );
    }
    let (expression, expression_path) = (
        validation.text("messageExpression"),
        path.child("messageExpression"),
    );
    if !expression.trim().is_empty() {
        admission_checks::expression_of(
            of_messages,
            expression,
            &[Type::String],
            &expression_path,
            errors,
        );
    } else if !expression.is_empty() {
        errors.invalid(
            &expression_path,
            expression,
            "must be non-empty if specified",
        );
    }
    let message = validation.text("message");
    if !message.is_empty() && message.trim().is_empty() {
        errors.invalid(
            &path.child("message"),
            message,
            "message must be non-empty if specified",
        );
    } else if message.trim().contains(['\n', '\r']) {
        errors.invalid(
            &path.child("message"),
            message,
            "message must not contain line breaks",
        );
    }
    admission_checks::one_of_if_present(validation, "reason", REASONS, path, errors);
}

fn validate_annotation(
    annotation: &Value,
    policy: &str,
    compiler: &Compiler,
    path: &Path,
    errors: &mut Errors,
) {
    let (key, key_path) = (annotation.text("key"), path.child("key"));
    if policy.is_empty() {
        errors.invalid(&key_path, key, "requires metadata.name be non-empty");
    } else {
        let whole = format!("{policy}/{key}");
        errors.messages(&key_path, &whole, names::qualified_name(&whole));
    }
    let (expression, expression_path) = (
        annotation.text("valueExpression"),
        path.child("valueExpression"),
    );
    match expression.trim().len() {
        0 => errors.required(&expression_path, "valueExpression is not specified"),
        1..=MAX_ANNOTATION_LENGTH => {
            admission_checks::expression_of(
                compiler,
                expression,
                &[Type::String, Type::Null],
                &expression_path,
                errors,
            );
        }
        _ => errors.required(
            &expression_path,
            format!("must not exceed {MAX_ANNOTATION_LENGTH} bytes in length"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn told(change: Value) -> String {
        let mut spec = json!({
            "failurePolicy": "Fail",
            "matchConstraints": {
                "matchPolicy": "Equivalent", "namespaceSelector": {}, "objectSelector": {},
                "resourceRules": [
                    {"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["deployments"]},
                ],
            },
            "variables": [{"name": "replicas", "expression": "object.spec.replicas"}],
            "validations": [{"expression": "variables.replicas <= 5"}],
        });
        for (field, value) in change.as_object().into_iter().flatten() {
            spec[field] = value.clone();
        }
        let mut errors = Errors::new();
        validate(
            &json!({"metadata": {"name": "limits"}, "spec": spec}),
            &mut errors,
        );
        errors
            .into_vec()
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ")
    }

    #[test]
    fn policies_are_validated_in_upstreams_words() {
        let table = [
            (json!({}), ""),
            (
                json!({"matchConstraints": null}),
                "spec.matchConstraints: Required value",
            ),
            (
                json!({"validations": []}),
                "spec.validations: Required value: validations or auditAnnotations must contain at least one item; \
                 spec.auditAnnotations: Required value: validations or auditAnnotations must contain at least one item",
            ),
            (
                json!({"validations": [{"expression": "object.x"}]}),
                r#"spec.validations[0].expression: Invalid value: "object.x": must evaluate to bool but got dyn"#,
            ),
            (
                json!({"validations": [{"expression": "request.name"}]}),
                r#"spec.validations[0].expression: Invalid value: "request.name": must evaluate to bool but got string"#,
            ),
            (
                json!({"validations": [{"expression": "true", "messageExpression": "'a' + 1"}]}),
                "spec.validations[0].messageExpression: Invalid value: \"'a' + 1\": compilation failed: ERROR: <input>:1:5: \
                 found no matching overload for '_+_' applied to '(string, int)'\n | 'a' + 1\n | ....^",
            ),
            (
                json!({"validations": [{"expression": "true", "reason": "Because"}]}),
                r#"spec.validations[0].reason: Unsupported value: "Because": supported values: "Forbidden", "Invalid", "RequestEntityTooLarge""#,
            ),
            (
                json!({"variables": [{"name": "in", "expression": "1"}]}),
                "spec.variables[0].name: Invalid value: \"in\": name is not a valid CEL identifier; \
                 spec.validations[0].expression: Invalid value: \"variables.replicas <= 5\": compilation failed: ERROR: \
                 <input>:1:10: undefined field 'replicas'\n | variables.replicas <= 5\n | .........^",
            ),
            (
                json!({"auditAnnotations": [{"key": "a", "valueExpression": "5"}]}),
                r#"spec.auditAnnotations[0].valueExpression: Invalid value: "5": must evaluate to one of [string null_type] but got int"#,
            ),
            (
                json!({"paramKind": {"apiVersion": "v1", "kind": "Config-Map!"}}),
                "spec.paramKind.kind: Invalid value: \"Config-Map!\": may have mixed case, but should otherwise match: a \
                 DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic \
                 character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for \
                 validation is '[a-z]([-a-z0-9]*[a-z0-9])?')",
            ),
        ];
        for (change, expected) in table {
            assert_eq!(told(change.clone()), expected, "{change}");
        }
    }
}
