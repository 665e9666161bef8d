//! CSIStorageCapacity (storage.k8s.io/v1): how much room a driver has for volumes of a class, and
//! for which nodes.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::{Fields, same};
use apiserver_validation::{Errors, Path, names, quantity_of, selectors};
use keelson_objects::field::FieldError;
use serde_json::Value;

pub fn kind() -> Kind {
    let column =
        |name, description, path| Column::new(name, "string", description, Cell::Path(path));
    Kind::new(
        "storage.k8s.io",
        "v1",
        "CSIStorageCapacity",
        "csistoragecapacities",
    )
    .columns(vec![
        cells::name_column(),
        column(
            "StorageClassName",
            "The class that the room is for.",
            &["storageClassName"],
        ),
        column("Capacity", "How much there is.", &["capacity"]),
    ])
    .strategy(CapacityStrategy)
}

struct CapacityStrategy;

impl Strategy for CapacityStrategy {
    fn validate(&self, _context: &Context<'_>, capacity: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        selectors::validate(
            capacity.sub("nodeTopology"),
            &Path::root("nodeTopology"),
            &mut errors,
        );
        let class = capacity.text("storageClassName");
        errors.messages(
            &Path::root("storageClassName"),
            class,
            names::dns1123_subdomain(class),
        );
        if let Some(size) = quantity_of(capacity.sub("capacity")).filter(|size| size.is_negative())
        {
            errors.invalid(
                &Path::root("capacity"),
                size.to_string(),
                "must be greater than or equal to 0",
            );
        }
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        capacity: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        for field in ["nodeTopology", "storageClassName"] {
            if !same(capacity.sub(field), old.sub(field)) {
                errors.invalid(
                    &Path::root(field),
                    capacity.sub(field).clone(),
                    "field is immutable",
                );
            }
        }
        errors.into_vec()
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}
