//! CSINode (storage.k8s.io/v1): the storage drivers on a node, and what they call it.

use std::collections::HashSet;

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::{Fields, same};
use apiserver_validation::{Errors, Path, meta, names};
use keelson_objects::field::FieldError;
use serde_json::Value;

const NODE_ID: usize = 256;

pub fn kind() -> Kind {
    let drivers = Cell::Read(|node, _| node.sub("spec").items("drivers").len().into());
    Kind::new("storage.k8s.io", "v1", "CSINode", "csinodes")
        .cluster_scoped()
        .columns(vec![
            cells::name_column(),
            Column::new(
                "Drivers",
                "integer",
                "How many drivers there are on the node.",
                drivers,
            ),
            cells::age_column(),
        ])
        .strategy(NodeStrategy)
}

struct NodeStrategy;

impl Strategy for NodeStrategy {
    fn validate(&self, _context: &Context<'_>, node: &Value) -> Vec<FieldError> {
        Errors::of(|errors| {
            validate_drivers(
                node.sub("spec").items("drivers"),
                &Path::root("spec").child("drivers"),
                errors,
            )
        })
    }

    /// A driver comes and goes as a whole; how many volumes it takes may change.
    fn validate_update(
        &self,
        _context: &Context<'_>,
        node: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let fixed = ["nodeID", "topologyKeys"];
        for driver in node.sub("spec").items("drivers") {
            let before = old
                .sub("spec")
                .items("drivers")
                .iter()
                .find(|old| old.text("name") == driver.text("name"));
            if before.is_some_and(|old| {
                !fixed
                    .iter()
                    .all(|field| same(driver.sub(field), old.sub(field)))
            }) {
                errors.invalid(
                    &Path::root("CSINodeDriver"),
                    driver.clone(),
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

fn validate_drivers(drivers: &[Value], path: &Path, errors: &mut Errors) {
    let mut known = HashSet::new();
    for (index, driver) in drivers.iter().enumerate() {
        let path = path.index(index);
        let (name, id) = (driver.text("name"), driver.text("nodeID"));
        names::csi_driver(name, &path.child("name"), errors);
        let id_path = path.child("nodeID");
        if id.is_empty() {
            errors.required(&id_path, "");
        }
        if id.len() > NODE_ID {
            errors.invalid(
                &id_path,
                id,
                format!("must be {NODE_ID} characters or less"),
            );
        }
        errors.non_negative(
            &path.child("allocatable").child("count"),
            driver.sub("allocatable").int("count"),
        );
        if !known.insert(name) {
            errors.duplicate(&path.child("name"), name);
        }
        let mut keys = HashSet::new();
        for key in driver.strings("topologyKeys") {
            if key.is_empty() {
                errors.required(&path, "");
            }
            if !keys.insert(key) {
                errors.duplicate(&path, key);
            }
            meta::label_name(key, &path, errors);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_driver_is_there_once_and_knows_the_node() {
        let drivers = [
            json!({"name": "disks.example.com", "nodeID": "a"}),
            json!({"name": "disks.example.com"}),
        ];
        let mut errors = Errors::new();
        validate_drivers(&drivers, &Path::root("drivers"), &mut errors);
        let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                "drivers[1].nodeID: Required value",
                "drivers[1].name: Duplicate value: \"disks.example.com\""
            ]
        );
    }
}
