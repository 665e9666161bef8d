//! VolumeAttributesClass (storage.k8s.io/v1): properties that a driver can give to volumes while
//! they are used.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::{Fields, same};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::storage_class::{validate_parameters, validate_provisioner};

pub fn kind() -> Kind {
    let driver = Column::new(
        "DriverName",
        "string",
        "Who gives volumes these properties.",
        Cell::Path(&["driverName"]),
    );
    Kind::new(
        "storage.k8s.io",
        "v1",
        "VolumeAttributesClass",
        "volumeattributesclasses",
    )
    .cluster_scoped()
    .short_names(&["vac"])
    .columns(vec![cells::name_column(), driver, cells::age_column()])
    .strategy(ClassStrategy)
}

struct ClassStrategy;

impl Strategy for ClassStrategy {
    fn validate(&self, _context: &Context<'_>, class: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        validate_provisioner(
            class.text("driverName"),
            &Path::root("driverName"),
            &mut errors,
        );
        let path = Path::root("parameters");
        if class.entries("parameters").next().is_none() {
            errors.required(&path, "must contain at least one key/value pair");
        }
        validate_parameters(class, &path, &mut errors);
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        class: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        for field in ["driverName", "parameters"] {
            if !same(class.sub(field), old.sub(field)) {
                errors.forbidden(
                    &Path::root(field),
                    format!("updates to {field} are forbidden."),
                );
            }
        }
        errors.into_vec()
    }
}
