//! DeviceClass (resource.k8s.io/v1): which devices the requests that name it can get, and how these
//! are configured.

use apiserver_registry::{Context, Kind, Strategy};
use apiserver_validation::devices::{MAX_LIST_ITEMS, configuration, selector};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, lists, names, quantities};
use keelson_objects::field::FieldError;
use serde_json::Value;

pub fn kind() -> Kind {
    Kind::new("resource.k8s.io", "v1", "DeviceClass", "deviceclasses")
        .cluster_scoped()
        .with_generation()
        .strategy(ClassStrategy)
}

struct ClassStrategy;

impl Strategy for ClassStrategy {
    fn validate(&self, _context: &Context<'_>, class: &Value) -> Vec<FieldError> {
        let (spec, path, mut errors) = (class.sub("spec"), Path::root("spec"), Errors::new());
        lists::each(
            spec,
            "selectors",
            MAX_LIST_ITEMS,
            &path,
            &mut errors,
            &selector,
        );
        lists::each(
            spec,
            "config",
            MAX_LIST_ITEMS,
            &path,
            &mut errors,
            &configuration,
        );
        if let Some(name) = spec.sub("extendedResourceName").as_str()
            && !(quantities::is_extended(name)
                && names::qualified_name(&format!("requests.{name}")).is_empty())
        {
            errors.invalid(
                &path.child("extendedResourceName"),
                name,
                "must be a valid extended resource name",
            );
        }
        errors.into_vec()
    }
}
