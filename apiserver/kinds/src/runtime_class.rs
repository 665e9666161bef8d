//! RuntimeClass (node.k8s.io/v1): which of a node's runtimes pods run in, and what that costs.

use std::collections::HashSet;

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, meta, names};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

use super::pod::{placement, resources, warnings};

pub fn kind() -> Kind {
    Kind::new("node.k8s.io", "v1", "RuntimeClass", "runtimeclasses")
        .cluster_scoped()
        .columns(vec![
            cells::name_column(),
            Column::new(
                "Handler",
                "string",
                "What nodes call the runtime.",
                Cell::Path(&["handler"]),
            ),
            cells::age_column(),
        ])
        .strategy(ClassStrategy)
}

struct ClassStrategy;

impl Strategy for ClassStrategy {
    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn warnings(&self, _context: &Context<'_>, class: &Value, _old: Option<&Value>) -> Vec<String> {
        let old = class
            .sub("scheduling")
            .entries("nodeSelector")
            .filter_map(|(key, _)| warnings::node_label(key));
        old.map(|advice| format!("scheduling.nodeSelector: {advice}"))
            .collect()
    }

    fn validate(&self, _context: &Context<'_>, class: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let handler = class.text("handler");
        errors.messages(
            &Path::root("handler"),
            handler,
            names::dns1123_label(handler),
        );
        let overhead = class.at(&["overhead", "podFixed"]);
        if !overhead.is_null() {
            let limits = json!({ "limits": overhead });
            resources::validate(
                &limits,
                &HashSet::new(),
                &Path::root("overhead").child("podFixed"),
                &mut errors,
            );
        }
        let (scheduling, path) = (class.sub("scheduling"), Path::root("scheduling"));
        meta::labels(
            scheduling.sub("nodeSelector"),
            &path.child("nodeSelector"),
            &mut errors,
        );
        let (tolerations, path) = (scheduling.items("tolerations"), path.child("tolerations"));
        placement::validate_tolerations(tolerations, &path, &mut errors);
        for (index, toleration) in tolerations.iter().enumerate() {
            if tolerations[..index].contains(toleration) {
                errors.duplicate(&path.index(index), toleration.clone());
            }
        }
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        class: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| {
            errors.immutable(
                &Path::root("handler"),
                class.sub("handler"),
                old.sub("handler"),
            )
        })
    }
}
