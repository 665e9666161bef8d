//! ResourceClaimTemplate (resource.k8s.io/v1): what the claim of each pod that names it would ask
//! for.

use apiserver_registry::{Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, meta};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::resource_claim::{same_spec, validate_spec};

pub fn kind() -> Kind {
    Kind::new(
        "resource.k8s.io",
        "v1",
        "ResourceClaimTemplate",
        "resourceclaimtemplates",
    )
    .strategy(TemplateStrategy)
}

struct TemplateStrategy;

impl Strategy for TemplateStrategy {
    fn validate(&self, context: &Context<'_>, template: &Value) -> Vec<FieldError> {
        let (claim, path, mut errors) = (template.sub("spec"), Path::root("spec"), Errors::new());
        meta::labels(
            claim.at(&["metadata", "labels"]),
            &path.child("metadata.labels"),
            &mut errors,
        );
        meta::annotations(
            claim.at(&["metadata", "annotations"]),
            &path.child("metadata.annotations"),
            &mut errors,
        );
        validate_spec(context, claim.sub("spec"), &path.child("spec"), &mut errors);
        errors.into_vec()
    }

    fn validate_whole_update(
        &self,
        _context: &Context<'_>,
        template: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        same_spec(template, old)
    }
}
