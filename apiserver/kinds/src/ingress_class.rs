//! IngressClass (networking.k8s.io/v1): which controller serves an Ingress.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, names, references};
use keelson_objects::field::FieldError;
use serde_json::Value;

const CONTROLLER: usize = 250;

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new("networking.k8s.io", "v1", "IngressClass", "ingressclasses")
        .cluster_scoped()
        .with_generation()
        .columns(vec![
            cells::name_column(),
            column(
                "Controller",
                "The controller that serves this class.",
                |class, _| class.sub("spec").text("controller").into(),
            ),
            column(
                "Parameters",
                "An object with more that the controller wants to know.",
                |class, _| parameters(class.at(&["spec", "parameters"])).into(),
            ),
            cells::age_column(),
        ])
        .strategy(ClassStrategy)
}

fn parameters(parameters: &Value) -> String {
    let (kind, name) = (parameters.text("kind"), parameters.text("name"));
    match (parameters.is_null(), parameters.text("apiGroup")) {
        (true, _) => cells::NONE.to_owned(),
        (false, "") => format!("{kind}/{name}"),
        (false, group) => format!("{kind}.{group}/{name}"),
    }
}

struct ClassStrategy;

impl Strategy for ClassStrategy {
    fn validate(&self, _context: &Context<'_>, class: &Value) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (spec, path) = (class.sub("spec"), Path::root("spec"));
        let (controller, controller_path) = (spec.text("controller"), path.child("controller"));
        if controller.len() > CONTROLLER {
            errors.too_long(&controller_path, CONTROLLER);
        }
        names::domain_prefixed_path(controller, &controller_path, &mut errors);
        if spec.present("parameters") {
            validate_parameters(
                spec.sub("parameters"),
                &path.child("parameters"),
                &mut errors,
            );
        }
        errors.into_vec()
    }

    fn validate_update(
        &self,
        _context: &Context<'_>,
        class: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let controller = |class: &Value| class.at(&["spec", "controller"]).clone();
        errors.immutable(
            &Path::root("spec").child("controller"),
            &controller(class),
            &controller(old),
        );
        errors.into_vec()
    }
}

fn validate_parameters(parameters: &Value, path: &Path, errors: &mut Errors) {
    references::local(parameters, path, errors);
    let namespace_path = path.child("namespace");
    let has_namespace = parameters.present("namespace");
    match parameters.text("scope") {
        "" => errors.required(&path.child("scope"), ""),
        "Namespace" if !has_namespace => {
            errors.required(&namespace_path, "`parameters.scope` is set to 'Namespace'");
        }
        "Namespace" => {
            let namespace = parameters.text("namespace");
            errors.messages(&namespace_path, namespace, names::dns1123_label(namespace));
        }
        "Cluster" if has_namespace => {
            errors.forbidden(&namespace_path, "`parameters.scope` is set to 'Cluster'")
        }
        "Cluster" => {}
        scope => errors.not_supported(&path.child("scope"), scope, &["Cluster", "Namespace"]),
    }
}
