//! ControllerRevision (apps/v1): a template as it once was, kept by the controllers of StatefulSets
//! and DaemonSets.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

pub fn kind() -> Kind {
    Kind::new("apps", "v1", "ControllerRevision", "controllerrevisions")
        .columns(vec![
            cells::name_column(),
            Column::new(
                "Controller",
                "string",
                "Controller of the object",
                Cell::Read(|revision, _| controller(revision).into()),
            ),
            Column::new(
                "Revision",
                "string",
                "The number of the revision.",
                Cell::Path(&["revision"]),
            ),
            cells::age_column(),
        ])
        .strategy(ControllerRevisionStrategy)
}

/// `statefulset.apps/web`.
fn controller(revision: &Value) -> String {
    let owners = revision.sub("metadata").items("ownerReferences");
    let Some(owner) = owners
        .iter()
        .find(|owner| owner.flag("controller") == Some(true))
    else {
        return cells::NONE.to_owned();
    };
    let kind = owner.text("kind").to_lowercase();
    match owner.text("apiVersion").split_once('/') {
        Some((group, _)) => format!("{kind}.{group}/{}", owner.text("name")),
        None => format!("{kind}/{}", owner.text("name")),
    }
}

struct ControllerRevisionStrategy;

impl Strategy for ControllerRevisionStrategy {
    fn validate(&self, _context: &Context<'_>, revision: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        errors.non_negative(&Path::root("revision"), revision.int("revision"));
        match revision.sub("data") {
            Value::Object(_) => {}
            Value::Null => errors.required(&Path::root("data"), "data is mandatory"),
            _ => errors.required(&Path::root("data"), "data must be a valid JSON object"),
        }
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        revision: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| {
            errors.immutable(&Path::root("data"), revision.sub("data"), old.sub("data"))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_controller_is_named_with_its_kind() {
        let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "web", "controller": true});
        assert_eq!(
            controller(&json!({"metadata": {"ownerReferences": [owner]}})),
            "statefulset.apps/web"
        );
        assert_eq!(controller(&json!({})), "<none>");
    }
}
