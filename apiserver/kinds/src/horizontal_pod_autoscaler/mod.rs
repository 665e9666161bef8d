//! HorizontalPodAutoscaler (autoscaling/v2).

mod behavior;
mod metrics;

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, references};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

pub fn kind() -> Kind {
    of_version("v2").with_generation().strategy(ScalerStrategy)
}

/// What all versions have in common.
pub(super) fn of_version(version: &'static str) -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new(
        "autoscaling",
        version,
        "HorizontalPodAutoscaler",
        "horizontalpodautoscalers",
    )
    .short_names(&["hpa"])
    .categories(&["all"])
    .columns(vec![
        cells::name_column(),
        column("Reference", "What is scaled.", |scaler, _| {
            let target = scaler.at(&["spec", "scaleTargetRef"]);
            format!("{}/{}", target.text("kind"), target.text("name")).into()
        }),
        column(
            "Targets",
            "Current and wanted values of the metrics.",
            |scaler, _| metrics::shown(scaler).into(),
        ),
        column("MinPods", "The lowest number of replicas.", |scaler, _| {
            scaler
                .sub("spec")
                .int("minReplicas")
                .map_or("<unset>".to_owned(), |count| count.to_string())
                .into()
        }),
        column("MaxPods", "The highest number of replicas.", |scaler, _| {
            cells::count(scaler, &["spec", "maxReplicas"])
        }),
        column("Replicas", "How many there are.", |scaler, _| {
            cells::count(scaler, &["status", "currentReplicas"])
        }),
        cells::age_column(),
    ])
    .subresource(Subresource::status())
}

/// The default target of a HorizontalPodAutoscaler without metrics, in per cent of the CPU that its
/// pods request.
pub(super) const USUAL_PERCENT: u8 = 80;

pub(super) fn cpu_time(percent: Value) -> Value {
    let target = json!({ "type": "Utilization", "averageUtilization": percent });
    json!({ "type": "Resource", "resource": { "name": "cpu", "target": target } })
}

struct ScalerStrategy;

impl Strategy for ScalerStrategy {
    fn default(&self, scaler: &mut Value) {
        let spec = scaler.object("spec");
        if spec.items("metrics").is_empty() {
            spec.put("metrics", vec![cpu_time(USUAL_PERCENT.into())]);
        }
        if spec.present("behavior") {
            behavior::default(spec.object("behavior"));
        }
    }

    fn prepare_for_create(&self, _context: &Context<'_>, scaler: &mut Value) {
        scaler.put(
            "status",
            json!({ "desiredReplicas": 0, "currentMetrics": null }),
        );
    }

    fn validate(&self, _context: &Context<'_>, scaler: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate(scaler.sub("spec"), &Path::root("spec"), errors))
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        scaler: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        for field in ["currentReplicas", "desiredReplicas"] {
            errors.non_negative(
                &Path::root("status").child(field),
                scaler.sub("status").int(field),
            );
        }
        errors.into_vec()
    }
}

fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    let (least, most) = (
        spec.int("minReplicas"),
        spec.int("maxReplicas").unwrap_or(0),
    );
    errors.non_negative(&path.child("minReplicas"), least);
    let needs_no_pods = |metric: &Value| matches!(metric.text("type"), "Object" | "External");
    if least == Some(0) && !spec.items("metrics").iter().any(needs_no_pods) {
        let why = "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.forbidden(&path.child("metrics"), why);
    }
    let most_path = path.child("maxReplicas");
    match most {
        0 => errors.required(&most_path, "must be set and greater than 0"),
        ..0 => errors.invalid(&most_path, most, "must be greater than or equal to 1"),
        _ => {}
    }
    if least.is_some_and(|least| most < least) {
        errors.invalid(
            &most_path,
            most,
            "must be greater than or equal to `minReplicas`",
        );
    }
    let (target, target_path) = (spec.sub("scaleTargetRef"), path.child("scaleTargetRef"));
    references::versioned(target, &target_path, errors);
    let version = target.text("apiVersion");
    if !version.contains('/') && target.text("kind") != "ReplicationController" {
        errors.invalid(
            &target_path.child("apiVersion"),
            version,
            "apiVersion must specify API group",
        );
    }
    for (index, metric) in spec.items("metrics").iter().enumerate() {
        metrics::validate(metric, &path.child("metrics").index(index), errors);
    }
    behavior::validate(spec.sub("behavior"), &path.child("behavior"), errors);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(change: impl FnOnce(&mut Value)) -> String {
        let mut scaler = json!({"spec": {
            "minReplicas": 1, "maxReplicas": 3, "behavior": {"scaleDown": {}},
            "scaleTargetRef": {"kind": "Deployment", "name": "web", "apiVersion": "apps/v1"},
        }});
        ScalerStrategy.default(&mut scaler);
        change(&mut scaler["spec"]);
        let mut errors = Errors::new();
        validate(&scaler["spec"], &Path::root("spec"), &mut errors);
        errors
            .into_vec()
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ")
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(problems(|_| {}), "");
    }

    #[test]
    fn limits_and_target_are_validated() {
        let problem = problems(|spec| spec.put("maxReplicas", 0));
        assert!(
            problem.starts_with("spec.maxReplicas: Required value: must be set and greater than 0"),
            "{problem}"
        );
        assert!(
            problems(|spec| spec.put("minReplicas", 0))
                .contains("at least one Object or External metric")
        );
        assert!(
            problems(|spec| spec.put("minReplicas", 5))
                .contains("must be greater than or equal to `minReplicas`")
        );
        assert_eq!(
            problems(|spec| spec["scaleTargetRef"].put("name", "")),
            "spec.scaleTargetRef.name: Required value"
        );
        let window =
            problems(|spec| spec["behavior"]["scaleDown"].put("stabilizationWindowSeconds", 3601));
        assert!(
            window.contains("must be less than or equal to 3600"),
            "{window}"
        );
    }
}
