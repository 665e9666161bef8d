//! ValidatingAdmissionPolicyBinding (admissionregistration.k8s.io/v1): where a policy holds, with
//! which parameters, and what becomes of what it finds.

use std::collections::HashSet;

use apiserver_registry::{Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::{admission_policy, policy_checks};

const ACTIONS: &[&str] = &["Audit", "Deny", "Warn"];

pub fn kind() -> Kind {
    admission_policy::binding_of(
        "ValidatingAdmissionPolicyBinding",
        "validatingadmissionpolicybindings",
    )
    .strategy(BindingStrategy)
}

struct BindingStrategy;

impl Strategy for BindingStrategy {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn validate(&self, _context: &Context<'_>, binding: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (spec, path) = (binding.sub("spec"), Path::root("spec"));
        policy_checks::binding(spec, &path, &mut errors);
        actions(spec, &path.child("validationActions"), &mut errors);
        errors.into_vec()
    }
}

fn actions(spec: &Value, path: &Path, errors: &mut Errors) {
    let mut taken = HashSet::new();
    for (index, action) in spec.strings("validationActions").enumerate() {
        if !ACTIONS.contains(&action) {
            errors.not_supported(&path.index(index), action, ACTIONS);
        }
        if !taken.insert(action) {
            errors.duplicate(&path.index(index), action);
        }
    }
    if taken.is_empty() {
        errors.required(path, "at least one validation action is required");
    }
    if taken.contains("Deny") && taken.contains("Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the API \
                      response and headers serves no purpose)";
        errors.invalid(path, spec.sub("validationActions").clone(), detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_binding_says_what_happens() {
        let told = |given: Value| {
            let mut errors = Errors::new();
            actions(
                &json!({ "validationActions": given }),
                &Path::root("spec.validationActions"),
                &mut errors,
            );
            errors
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join("; ")
        };
        assert_eq!(told(json!(["Deny", "Audit"])), "");
        assert_eq!(
            told(json!([])),
            "spec.validationActions: Required value: at least one validation action is required"
        );
        assert!(told(json!(["Deny", "Warn"])).contains("must not contain both Deny and Warn"));
        assert_eq!(
            told(json!(["Deny", "Reject"])),
            r#"spec.validationActions[1]: Unsupported value: "Reject": supported values: "Audit", "Deny", "Warn""#
        );
    }
}
