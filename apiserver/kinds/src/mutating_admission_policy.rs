//! MutatingAdmissionPolicy (admissionregistration.k8s.io/v1): expressions that say how objects are
//! changed before they are stored.

pub use apiserver_expressions::result_of;
use apiserver_expressions::{Compiler, Names};
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::{admission_checks, admission_policy, policy_checks};

/// Nothing else has an object that could be changed.
const OPERATIONS: &[&str] = &["CREATE", "UPDATE"];
/// Each `patchType`, with the field that must hold the patch and the field of the other type.
const PATCHES: &[(&str, &str, &str)] = &[
    ("ApplyConfiguration", "applyConfiguration", "jsonPatch"),
    ("JSONPatch", "jsonPatch", "applyConfiguration"),
];

pub fn kind() -> Kind {
    let count = Cell::Read(|policy, _| policy.sub("spec").items("mutations").len().into());
    let mutations = Column::new(
        "Mutations",
        "integer",
        "How many expressions change objects.",
        count,
    );
    admission_policy::of(
        "MutatingAdmissionPolicy",
        "mutatingadmissionpolicies",
        mutations,
    )
    .strategy(PolicyStrategy)
}

struct PolicyStrategy;

impl Strategy for PolicyStrategy {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, _context: &Context<'_>, policy: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate(policy.sub("spec"), errors))
    }
}

fn validate(spec: &Value, errors: &mut Errors) {
    let path = Path::root("spec");
    let known = Names {
        patches: true,
        ..policy_checks::names_of(spec)
    };
    let variables = policy_checks::policy(spec, known, &path, errors);
    only_writes(
        spec.sub("matchConstraints"),
        &path.child("matchConstraints"),
        errors,
    );
    let compiler = variables.known_to(Compiler::new(known));
    let mutations = path.child("mutations");
    if spec.items("mutations").is_empty() {
        errors.required(&mutations, "mutations must contain at least one item");
    }
    for (index, mutation) in spec.items("mutations").iter().enumerate() {
        validate_mutation(mutation, &compiler, &mutations.index(index), errors);
    }
    let policy = spec.text("reinvocationPolicy");
    errors.one_of(
        &path.child("reinvocationPolicy"),
        policy,
        admission_checks::REINVOCATION_POLICIES,
    );
}

pub fn only_writes(criteria: &Value, path: &Path, errors: &mut Errors) {
    for operation in criteria
        .items("resourceRules")
        .iter()
        .flat_map(|rule| rule.strings("operations"))
    {
        if !OPERATIONS.contains(&operation) {
            errors.not_supported(
                &path.child("resourceRules").child("operations"),
                operation,
                OPERATIONS,
            );
        }
    }
}

fn validate_mutation(mutation: &Value, compiler: &Compiler, path: &Path, errors: &mut Errors) {
    let patch_type = mutation.text("patchType");
    let Some((_, own, other)) = PATCHES.iter().find(|(known, ..)| *known == patch_type) else {
        let known: Vec<&str> = PATCHES.iter().map(|(known, ..)| *known).collect();
        return errors.one_of(&path.child("patchType"), patch_type, &known);
    };
    let expression = mutation.sub(own).text("expression").trim();
    let own_path = path.child(own);
    let expression_path = own_path.child("expression");
    if !mutation.present(own) {
        errors.required(
            &own_path,
            format!("must be specified when patchType is {patch_type}"),
        );
    } else if expression.is_empty() {
        errors.required(&expression_path, "");
    } else {
        admission_checks::expression_of(
            compiler,
            expression,
            &[result_of(patch_type)],
            &expression_path,
            errors,
        );
    }
    if mutation.present(other) {
        let detail = format!("must not be specified when patchType is {patch_type}");
        errors.invalid(&path.child(other), format!("{{{other}}}"), detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn told(operations: Value, mutation: Value) -> String {
        let spec = json!({
            "failurePolicy": "Fail", "reinvocationPolicy": "Never",
            "matchConstraints": {
                "matchPolicy": "Equivalent", "namespaceSelector": {}, "objectSelector": {},
                "resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": operations, "resources": ["pods"]}],
            },
            "mutations": [mutation],
        });
        let mut errors = Errors::new();
        validate(&spec, &mut errors);
        errors
            .into_vec()
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ")
    }

    #[test]
    fn mutations_are_validated_in_upstreams_words() {
        let apply = |expression: &str| json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
        let patch = |expression: &str| json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}});
        let labels = "Object{metadata: Object.metadata{labels: {'a': object.metadata.name}}}";
        let table = [
            (apply(labels), ""),
            (
                patch("[JSONPatch{op: 'add', path: '/metadata/labels/a', value: 'b'}]"),
                "",
            ),
            (
                apply("'tea'"),
                r#"spec.mutations[0].applyConfiguration.expression: Invalid value: "'tea'": must evaluate to Object but got string"#,
            ),
            (
                json!({"patchType": "Merge"}),
                r#"spec.mutations[0].patchType: Unsupported value: "Merge": supported values: "ApplyConfiguration", "JSONPatch""#,
            ),
            (
                json!({"patchType": "JSONPatch", "applyConfiguration": {"expression": labels}}),
                "spec.mutations[0].jsonPatch: Required value: must be specified when patchType is JSONPatch; \
                 spec.mutations[0].applyConfiguration: Invalid value: \"{applyConfiguration}\": must not be specified when \
                 patchType is JSONPatch",
            ),
        ];
        for (mutation, expected) in table {
            assert_eq!(
                told(json!(["CREATE"]), mutation.clone()),
                expected,
                "{mutation}"
            );
        }
        assert_eq!(
            told(json!(["DELETE"]), apply(labels)),
            r#"spec.matchConstraints.resourceRules.operations: Unsupported value: "DELETE": supported values: "CREATE", "UPDATE""#
        );
    }
}
