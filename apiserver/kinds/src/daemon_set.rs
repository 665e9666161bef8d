//! DaemonSet (apps/v1).

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path, percent, selectors};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::pod::{defaults, template};
use super::replicas;

/// Counts the templates. Older clients read it, and so does upstream's controller where it labels
/// pods.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
const COUNTS: &[&str] = &[
    "currentNumberScheduled",
    "numberMisscheduled",
    "desiredNumberScheduled",
    "numberReady",
    "observedGeneration",
    "updatedNumberScheduled",
    "numberAvailable",
    "numberUnavailable",
    "collisionCount",
];

pub fn kind() -> Kind {
    let count =
        |name, description, read| Column::new(name, "integer", description, Cell::Read(read));
    let mut columns = vec![
        cells::name_column(),
        count("Desired", "Nodes that are to run the pod.", |set, _| {
            cells::count(set, &["status", "desiredNumberScheduled"])
        }),
        count("Current", "Nodes that run the pod and are to.", |set, _| {
            cells::count(set, &["status", "currentNumberScheduled"])
        }),
        count("Ready", "Nodes on which the pod is ready.", |set, _| {
            cells::count(set, &["status", "numberReady"])
        }),
        count(
            "Up-to-date",
            "Nodes that run the pod of the present template.",
            |set, _| cells::count(set, &["status", "updatedNumberScheduled"]),
        ),
        count(
            "Available",
            "Nodes on which the pod has been ready for at least minReadySeconds.",
            |set, _| cells::count(set, &["status", "numberAvailable"]),
        ),
        Column::new(
            "Node Selector",
            "string",
            "The labels of the nodes that are to run the pod.",
            Cell::Read(|set, _| {
                cells::labels(set.at(&["spec", "template", "spec", "nodeSelector"])).into()
            }),
        ),
        cells::age_column(),
    ];
    columns.extend(cells::workload_columns());
    Kind::new("apps", "v1", "DaemonSet", "daemonsets")
        .short_names(&["ds"])
        .categories(&["all"])
        .traced()
        .with_generation()
        .columns(columns)
        .subresource(Subresource::status())
        .strategy(DaemonSetStrategy)
}

struct DaemonSetStrategy;

impl Strategy for DaemonSetStrategy {
    fn default(&self, set: &mut Value) {
        let spec = set.object("spec");
        let strategy = spec.object("updateStrategy");
        if strategy.text("type").is_empty() {
            strategy.put("type", "RollingUpdate");
        }
        if strategy.text("type") == "RollingUpdate" {
            let rolling = strategy.object("rollingUpdate");
            rolling.put_if_absent("maxUnavailable", 1);
            rolling.put_if_absent("maxSurge", 0);
        }
        defaults::of_spec(spec.object("template").object("spec"));
    }

    fn prepare_for_create(&self, _context: &Context<'_>, set: &mut Value) {
        let counts = [
            "currentNumberScheduled",
            "numberMisscheduled",
            "desiredNumberScheduled",
            "numberReady",
        ];
        let status: serde_json::Map<String, Value> = counts
            .into_iter()
            .map(|field| (field.to_owned(), 0.into()))
            .collect();
        set.put("status", status);
        let generation = template_generation(set).max(1);
        set_template_generation(set, generation);
    }

    fn prepare_for_update(&self, _context: &Context<'_>, set: &mut Value, old: &Value) {
        let template = |set: &Value| set.at(&["spec", "template"]).clone();
        let changed = !same(&template(set), &template(old));
        set_template_generation(set, template_generation(old) + i64::from(changed));
    }

    fn validate(&self, _context: &Context<'_>, set: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate_spec(set.sub("spec"), &Path::root("spec"), errors))
    }

    fn validate_update(&self, _context: &Context<'_>, set: &Value, old: &Value) -> Vec<FieldError> {
        replicas::keeps_selector(set, old)
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        set: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        replicas::validate_status(set.sub("status"), COUNTS, &[], &mut errors);
        replicas::collisions_grow(set.sub("status"), old.sub("status"), &mut errors);
        errors.into_vec()
    }

    fn warnings(&self, _context: &Context<'_>, set: &Value, old: Option<&Value>) -> Vec<String> {
        template::warnings(set, old)
    }
}

fn template_generation(set: &Value) -> i64 {
    set.at(&["metadata", "annotations"])
        .text(TEMPLATE_GENERATION)
        .parse()
        .unwrap_or(0)
}

fn set_template_generation(set: &mut Value, generation: i64) {
    set.object("metadata")
        .object("annotations")
        .put(TEMPLATE_GENERATION, generation.to_string());
}

fn validate_spec(spec: &Value, path: &Path, errors: &mut Errors) {
    let (selector, selector_path) = (spec.sub("selector"), path.child("selector"));
    let (template, template_path) = (spec.sub("template"), path.child("template"));
    selectors::validate(selector, &selector_path, errors);
    if selectors::is_parsable(selector) {
        template::must_match(template, selector, &template_path, errors);
    }
    if !selector.is_null() && selectors::is_empty(selector) {
        errors.invalid(
            &selector_path,
            selector.clone(),
            "empty selector is invalid for daemonset",
        );
    }
    template::validate(template, &template_path, errors);
    template::validate_lasting(template, "DaemonSet", &template_path, errors);
    errors.non_negative(&path.child("minReadySeconds"), spec.int("minReadySeconds"));
    validate_strategy(
        spec.sub("updateStrategy"),
        &path.child("updateStrategy"),
        errors,
    );
    errors.non_negative(
        &path.child("revisionHistoryLimit"),
        spec.int("revisionHistoryLimit"),
    );
}

fn validate_strategy(strategy: &Value, path: &Path, errors: &mut Errors) {
    match strategy.text("type") {
        "OnDelete" => return,
        "RollingUpdate" => {}
        _ => {
            errors.not_supported_in_order(path, strategy.clone(), &["RollingUpdate", "OnDelete"]);
            return;
        }
    }
    let (rolling, path) = (strategy.sub("rollingUpdate"), path.child("rollingUpdate"));
    let (unavailable, surge) = (rolling.sub("maxUnavailable"), rolling.sub("maxSurge"));
    let (unavailable_path, surge_path) = (path.child("maxUnavailable"), path.child("maxSurge"));
    for rule in [percent::int_or_percent, percent::at_most_all] {
        rule(unavailable, &unavailable_path, errors);
        rule(surge, &surge_path, errors);
    }
    match (
        percent::amount(unavailable) != 0,
        percent::amount(surge) != 0,
    ) {
        (true, true) => errors.invalid(
            &surge_path,
            surge.clone(),
            "may not be set when maxUnavailable is non-zero",
        ),
        (false, false) => errors.required(&unavailable_path, "cannot be 0 when maxSurge is 0"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn strategies_are_validated() {
        let rolling = |unavailable: Value, surge: Value| json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": unavailable, "maxSurge": surge}});
        let table = [
            (rolling(json!(1), json!(0)), ""),
            (rolling(json!(0), json!("10%")), ""),
            (
                rolling(json!(0), json!(0)),
                "s.rollingUpdate.maxUnavailable: Required value: cannot be 0 when maxSurge is 0",
            ),
            (
                rolling(json!(1), json!(1)),
                "s.rollingUpdate.maxSurge: Invalid value: 1: may not be set when maxUnavailable is non-zero",
            ),
            (json!({"type": "OnDelete"}), ""),
            (
                json!({"type": "x"}),
                "s: Unsupported value: {\"type\":\"x\"}: supported values: \"RollingUpdate\", \"OnDelete\"",
            ),
        ];
        for (strategy, expected) in table {
            let mut errors = Errors::new();
            validate_strategy(&strategy, &Path::root("s"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert_eq!(found.join("; "), expected);
        }
    }

    #[test]
    fn templates_are_counted() {
        let mut set = json!({"metadata": {"annotations": {TEMPLATE_GENERATION: "4"}}});
        assert_eq!(template_generation(&set), 4);
        set_template_generation(&mut set, 5);
        assert_eq!(
            set.at(&["metadata", "annotations"])
                .text(TEMPLATE_GENERATION),
            "5"
        );
        assert_eq!(template_generation(&json!({})), 0);
    }
}
