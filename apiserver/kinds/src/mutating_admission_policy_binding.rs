//! MutatingAdmissionPolicyBinding (admissionregistration.k8s.io/v1): where a policy changes
//! objects, with which parameters.

use apiserver_registry::{Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::mutating_admission_policy::only_writes;
use super::{admission_policy, policy_checks};

pub fn kind() -> Kind {
    admission_policy::binding_of(
        "MutatingAdmissionPolicyBinding",
        "mutatingadmissionpolicybindings",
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
        only_writes(
            spec.sub("matchResources"),
            &path.child("matchResources"),
            &mut errors,
        );
        errors.into_vec()
    }
}
