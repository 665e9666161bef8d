//! DeviceClass (resource.k8s.io/v1). Like the other kinds of its group it is only stored: no device is allocated.

use keelson_objects::field::FieldError;
use serde_json::Value;

use crate::fields::Fields;
use crate::registry::{Context, Kind, Strategy};
use crate::validation::devices::{MOST, configuration, selector};
use crate::validation::{Errors, Path, lists};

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
        lists::each(spec, "selectors", MOST, &path, &mut errors, &selector);
        lists::each(spec, "config", MOST, &path, &mut errors, &configuration);
        errors.into_vec()
    }
}
