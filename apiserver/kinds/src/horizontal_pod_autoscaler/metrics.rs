//! What it goes by: metrics, each from a source of its own type.

use apiserver_registry::tables::cells;
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path, names, quantity_of, references};
use serde_json::Value;

/// Types with the field of each, in the order in which upstream looks at them.
const SOURCES: [(&str, &str); 5] = [
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];
const EITHER_VALUE: &str = "must set either a target value for metric or a per-pod target";
const EITHER_RESOURCE: &str = "must set either a target raw value or a target utilization";

pub fn validate(metric: &Value, path: &Path, errors: &mut Errors) {
    let kind = metric.text("type");
    if kind.is_empty() {
        errors.required(&path.child("type"), "must specify a metric source type");
    }
    let expected = SOURCES
        .iter()
        .find(|(name, _)| *name == kind)
        .map(|(_, field)| *field);
    if expected.is_none() {
        errors.not_supported(&path.child("type"), kind, &SOURCES.map(|(name, _)| name));
    }
    let present: Vec<&str> = SOURCES
        .iter()
        .map(|(_, field)| *field)
        .filter(|field| metric.present(field))
        .collect();
    if let Some(first) = present.first() {
        source(first, metric.sub(first), &path.child(first), errors);
    }
    if let Some(expected) = expected.filter(|expected| !present.contains(expected)) {
        errors.required(
            &path.child(expected),
            "must populate information for the given metric source",
        );
    }
    if present.len() > 1 {
        for other in present.into_iter().filter(|field| Some(*field) != expected) {
            errors.forbidden(
                &path.child(other),
                "must populate the given metric source only",
            );
        }
    }
}

fn source(field: &str, source: &Value, path: &Path, errors: &mut Errors) {
    if field == "object" {
        references::versioned(
            source.sub("describedObject"),
            &path.child("describedObject"),
            errors,
        );
    }
    match field {
        "resource" | "containerResource" => {
            if source.text("name").is_empty() {
                errors.required(&path.child("name"), "must specify a resource name");
            }
            if field == "containerResource" {
                if !source.text("name").is_empty() {
                    crate::pod::resources::container_resource_name(
                        source.text("name"),
                        &path.child("name"),
                        errors,
                    );
                }
                match source.text("container") {
                    "" => errors.required(&path.child("container"), "must specify a container"),
                    name => {
                        errors.messages(&path.child("container"), name, names::dns1123_label(name))
                    }
                }
            }
        }
        _ => identifier(source.sub("metric"), &path.child("metric"), errors),
    }
    let (target, path) = (source.sub("target"), path.child("target"));
    aim(target, &path, errors);
    let (value, average) = (target.present("value"), target.present("averageValue"));
    let utilization = target.present("averageUtilization");
    match field {
        "object" if !value && !average => {
            errors.required(
                &path.child("averageValue"),
                "must set either a target value or averageValue",
            );
        }
        "external" if !value && !average => {
            errors.required(&path.child("averageValue"), EITHER_VALUE)
        }
        "external" if value && average => {
            let detail = "may not set both a target value for metric and a per-pod target";
            errors.forbidden(&path.child("value"), detail);
        }
        "pods"
            if quantity_of(target.sub("averageValue"))
                .is_none_or(|value| value.milli_value() <= 0) =>
        {
            errors.required(
                &path.child("averageValue"),
                "must specify a positive target averageValue",
            );
        }
        "resource" | "containerResource" if !utilization && !average => {
            errors.required(&path.child("averageUtilization"), EITHER_RESOURCE);
        }
        "resource" | "containerResource" if utilization && average => {
            let detail = "may not set both a target raw value and a target utilization";
            errors.forbidden(&path.child("averageValue"), detail);
        }
        _ => {}
    }
}

fn identifier(metric: &Value, path: &Path, errors: &mut Errors) {
    let name = metric.text("name");
    match name.is_empty() {
        true => errors.required(&path.child("name"), "must specify a metric name"),
        false => errors.messages(&path.child("name"), name, names::path_segment(name)),
    }
}

fn aim(target: &Value, path: &Path, errors: &mut Errors) {
    let kind = target.text("type");
    if kind.is_empty() {
        errors.required(&path.child("type"), "must specify a metric target type");
    }
    if !["Utilization", "Value", "AverageValue"].contains(&kind) {
        errors.invalid(
            &path.child("type"),
            kind,
            "must be either Utilization, Value, or AverageValue",
        );
    }
    for field in ["value", "averageValue"] {
        if let Some(value) = quantity_of(target.sub(field)).filter(|value| value.milli_value() <= 0)
        {
            errors.invalid(&path.child(field), value.to_string(), "must be positive");
        }
    }
    if let Some(share) = target.int("averageUtilization").filter(|share| *share < 1) {
        errors.invalid(
            &path.child("averageUtilization"),
            share,
            "must be greater than 0",
        );
    }
}

/// `cpu: 10%/80%`, and no more than two of them.
pub fn shown(scaler: &Value) -> String {
    const MAX_SHOWN: usize = 2;
    let (metrics, current) = (
        scaler.sub("spec").items("metrics"),
        scaler.sub("status").items("currentMetrics"),
    );
    let shown: Vec<String> = metrics
        .iter()
        .take(MAX_SHOWN)
        .enumerate()
        .map(|(index, metric)| one(metric, current.get(index).unwrap_or(&Value::Null)))
        .collect();
    match metrics.len() {
        0 => cells::NONE.to_owned(),
        count if count > MAX_SHOWN => {
            format!("{} + {} more...", shown.join(", "), count - MAX_SHOWN)
        }
        _ => shown.join(", "),
    }
}

fn one(metric: &Value, status: &Value) -> String {
    let Some((_, field)) = SOURCES
        .iter()
        .find(|(name, _)| *name == metric.text("type"))
    else {
        return "<unknown type>".to_owned();
    };
    let (target, current) = (
        metric.sub(field).sub("target"),
        status.sub(field).sub("current"),
    );
    let is_resource = field.to_ascii_lowercase().ends_with("resource");
    let is_average = target.present("averageValue");
    let which = match (is_average, is_resource) {
        (true, _) => "averageValue",
        (false, true) => "averageUtilization",
        (false, false) => "value",
    };
    let percent = if which == "averageUtilization" {
        "%"
    } else {
        ""
    };
    let value = |from: &Value, without: &str| match from.sub(which) {
        Value::Null => without.to_owned(),
        Value::String(text) => text.clone(),
        number => format!("{number}{percent}"),
    };
    let (now, wanted) = (value(current, "<unknown>"), value(target, "<auto>"));
    match is_resource {
        true => format!("{}: {now}/{wanted}", metric.sub(field).text("name")),
        false if is_average && *field != "pods" => format!("{now}/{wanted} (avg)"),
        false => format!("{now}/{wanted}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_metric_has_the_source_of_its_type_and_no_other() {
        let table = [
            (
                json!({"type": "Resource", "resource": {"name": "cpu", "target":
                {"type": "Utilization", "averageUtilization": 80}}}),
                "",
            ),
            (
                json!({"type": "Resource"}),
                "must populate information for the given metric source",
            ),
            (
                json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization"}}}),
                EITHER_RESOURCE,
            ),
            (
                json!({"type": "External", "external": {"metric": {"name": "q"}, "target": {"type": "Value"}}}),
                EITHER_VALUE,
            ),
            (
                json!({"type": "Pods", "pods": {"metric": {}, "target": {"type": "AverageValue", "averageValue": "1"}}}),
                "must specify a metric name",
            ),
        ];
        for (metric, expected) in table {
            let mut errors = Errors::new();
            validate(&metric, &Path::root("m"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert!(
                found.join("; ").contains(expected) && found.is_empty() == expected.is_empty(),
                "{found:?}"
            );
        }
    }

    #[test]
    fn shown_is_now_and_wanted() {
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"averageUtilization": 80}}});
        let now = json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 7}}});
        let mut scaler = json!({"spec": {"metrics": [cpu]}});
        assert_eq!(shown(&scaler), "cpu: <unknown>/80%");
        scaler["status"] = json!({"currentMetrics": [now]});
        assert_eq!(shown(&scaler), "cpu: 7%/80%");
        scaler["spec"]["metrics"] = json!([cpu, cpu, cpu]);
        assert_eq!(
            shown(&scaler),
            "cpu: 7%/80%, cpu: <unknown>/80% + 1 more..."
        );
    }
}
