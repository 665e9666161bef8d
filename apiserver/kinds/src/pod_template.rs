//! PodTemplate (core/v1): a template by itself, for controllers of others.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::pod::{defaults, template, warnings};

pub fn kind() -> Kind {
    Kind::new("", "v1", "PodTemplate", "podtemplates")
        .with_generation()
        .columns(vec![
            cells::name_column(),
            cells::containers_column(|object, _| {
                cells::containers(object.sub("template")).0.into()
            }),
            cells::images_column(|object, _| cells::containers(object.sub("template")).1.into()),
            Column::new(
                "Pod Labels",
                "string",
                "The labels for the pod template.",
                Cell::Read(|object, _| {
                    cells::labels(object.at(&["template", "metadata", "labels"])).into()
                }),
            ),
        ])
        .strategy(TemplateStrategy)
}

struct TemplateStrategy;

impl Strategy for TemplateStrategy {
    fn default(&self, object: &mut Value) {
        defaults::of_spec(object.object("template").object("spec"));
    }

    fn validate(&self, _context: &Context<'_>, object: &Value) -> Vec<FieldError> {
        Errors::of(|errors| {
            template::validate(object.sub("template"), &Path::root("template"), errors)
        })
    }

    fn warnings(&self, _context: &Context<'_>, object: &Value, old: Option<&Value>) -> Vec<String> {
        match old.is_some_and(|old| old.sub("template") == object.sub("template")) {
            true => Vec::new(),
            false => warnings::of_pod(object.sub("template"), Some(&Path::root("template"))),
        }
    }
}
