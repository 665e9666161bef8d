//! ReplicationController (core/v1), which ReplicaSets have replaced.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

use super::pod::{defaults, template};
use super::replicas;

const COUNTS: &[&str] = &[
    "replicas",
    "fullyLabeledReplicas",
    "readyReplicas",
    "availableReplicas",
    "observedGeneration",
];
const PARTS: &[&str] = &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];

pub fn kind() -> Kind {
    let count =
        |name, description, read| Column::new(name, "integer", description, Cell::Read(read));
    let mut columns = vec![
        cells::name_column(),
        count("Desired", "How many pods are wanted.", |owner, _| {
            cells::count(owner, &["spec", "replicas"])
        }),
        count("Current", "How many pods there are.", |owner, _| {
            cells::count(owner, &["status", "replicas"])
        }),
        count("Ready", "How many of them are ready.", |owner, _| {
            cells::count(owner, &["status", "readyReplicas"])
        }),
        cells::age_column(),
    ];
    columns.extend(cells::template_columns());
    columns.push(
        cells::selector_column(|owner, _| cells::labels(owner.at(&["spec", "selector"])).into())
            .wide(),
    );
    Kind::new("", "v1", "ReplicationController", "replicationcontrollers")
        .short_names(&["rc"])
        .categories(&["all"])
        .storage_prefix("/registry/controllers/")
        .with_generation()
        .traced()
        .columns(columns)
        .selectable_field("status.replicas", |owner| {
            owner.sub("status").int("replicas").unwrap_or(0).to_string()
        })
        .subresource(replicas::scale())
        .subresource(Subresource::status())
        .strategy(ControllerStrategy)
}

struct ControllerStrategy;

impl Strategy for ControllerStrategy {
    fn default(&self, owner: &mut Value) {
        let labels = owner
            .at(&["spec", "template", "metadata", "labels"])
            .clone();
        let is_empty = |value: &Value| value.as_object().is_none_or(serde_json::Map::is_empty);
        if !is_empty(&labels) {
            for holder in ["spec", "metadata"] {
                let field = if holder == "spec" {
                    "selector"
                } else {
                    "labels"
                };
                if is_empty(owner.sub(holder).sub(field)) {
                    owner.object(holder).put(field, labels.clone());
                }
            }
        }
        let spec = owner.object("spec");
        spec.put_if_absent("replicas", 1);
        defaults::of_spec(spec.object("template").object("spec"));
    }

    fn prepare_for_create(&self, _context: &Context<'_>, owner: &mut Value) {
        owner.put("status", json!({ "replicas": 0 }));
    }

    fn validate(&self, _context: &Context<'_>, owner: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (spec, path) = (owner.sub("spec"), Path::root("spec"));
        errors.non_negative(&path.child("minReadySeconds"), spec.int("minReadySeconds"));
        let selector = spec.sub("selector");
        let (template, template_path) = (spec.sub("template"), path.child("template"));
        if spec.map("selector").is_none_or(serde_json::Map::is_empty) {
            errors.required(&path.child("selector"), "");
        } else {
            template::must_match(
                template,
                &json!({ "matchLabels": selector }),
                &template_path,
                &mut errors,
            );
        }
        errors.non_negative(&path.child("replicas"), spec.int("replicas"));
        template::validate(template, &template_path, &mut errors);
        template::validate_lasting(
            template,
            "ReplicationController",
            &template_path,
            &mut errors,
        );
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        owner: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        replicas::validate_status(owner.sub("status"), COUNTS, PARTS, &mut errors);
        replicas::available_are_ready(owner.sub("status"), "readyReplicas", &mut errors);
        errors.into_vec()
    }

    fn warnings(&self, _context: &Context<'_>, owner: &Value, old: Option<&Value>) -> Vec<String> {
        template::name_warning(owner, old)
            .into_iter()
            .chain(template::warnings(owner, old))
            .collect()
    }

    /// Clients of old expect its pods to stay unless they say otherwise.
    fn orphans_by_default(&self) -> bool {
        true
    }
}
