//! HorizontalPodAutoscaler (autoscaling/v1): the same autoscalers, by the CPU time that their pods
//! use.
//!
//! What this version has no words for is in annotations, in upstream's form: who changes an
//! autoscaler by this version leaves the rest of it as it is.

use apiserver_registry::{Kind, Translation};
use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_formats::quantity::Quantity;
use serde_json::{Map, Value, json};

use super::horizontal_pod_autoscaler::{USUAL_PERCENT, cpu_time, of_version};

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

pub fn kind() -> Kind {
    of_version("v1").translation(Translation {
        stored: ("autoscaling", "v2"),
        from_stored,
        to_stored,
        fields: &[],
    })
}

/// Where the parts of a metric stand in this version, and in the stored one.
type Paths = &'static [(&'static str, &'static [&'static str])];

/// The field paths of each type of metric in `spec.metrics`, keyed by the member that holds the
/// metric.
const WANTED: &[(&str, Paths)] = &[
    (
        "resource",
        &[
            ("name", &["name"]),
            (
                "targetAverageUtilization",
                &["target", "averageUtilization"],
            ),
            ("targetAverageValue", &["target", "averageValue"]),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", &["name"]),
            ("container", &["container"]),
            (
                "targetAverageUtilization",
                &["target", "averageUtilization"],
            ),
            ("targetAverageValue", &["target", "averageValue"]),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", &["metric", "name"]),
            ("selector", &["metric", "selector"]),
            ("targetAverageValue", &["target", "averageValue"]),
        ],
    ),
    (
        "object",
        &[
            ("target", &["describedObject"]),
            ("metricName", &["metric", "name"]),
            ("selector", &["metric", "selector"]),
            ("targetValue", &["target", "value"]),
            ("averageValue", &["target", "averageValue"]),
        ],
    ),
    (
        "external",
        &[
            ("metricName", &["metric", "name"]),
            ("metricSelector", &["metric", "selector"]),
            ("targetValue", &["target", "value"]),
            ("targetAverageValue", &["target", "averageValue"]),
        ],
    ),
];

const PRESENT: &[(&str, Paths)] = &[
    (
        "resource",
        &[
            ("name", &["name"]),
            (
                "currentAverageUtilization",
                &["current", "averageUtilization"],
            ),
            ("currentAverageValue", &["current", "averageValue"]),
        ],
    ),
    (
        "containerResource",
        &[
            ("name", &["name"]),
            ("container", &["container"]),
            (
                "currentAverageUtilization",
                &["current", "averageUtilization"],
            ),
            ("currentAverageValue", &["current", "averageValue"]),
        ],
    ),
    (
        "pods",
        &[
            ("metricName", &["metric", "name"]),
            ("selector", &["metric", "selector"]),
            ("currentAverageValue", &["current", "averageValue"]),
        ],
    ),
    (
        "object",
        &[
            ("target", &["describedObject"]),
            ("metricName", &["metric", "name"]),
            ("selector", &["metric", "selector"]),
            ("currentValue", &["current", "value"]),
            ("averageValue", &["current", "averageValue"]),
        ],
    ),
    (
        "external",
        &[
            ("metricName", &["metric", "name"]),
            ("metricSelector", &["metric", "selector"]),
            ("currentValue", &["current", "value"]),
            ("currentAverageValue", &["current", "averageValue"]),
        ],
    ),
];

/// A metric in this version's form.
fn flat(metric: &Value, paths: &[(&str, Paths)]) -> Value {
    let mut flat = json!({ "type": metric.text("type") });
    for (member, parts) in paths.iter().filter(|(member, _)| metric.present(member)) {
        for (own, stored) in *parts {
            flat.object(member)
                .put_if_absent(own, metric.sub(member).at(stored).clone());
        }
    }
    flat
}

/// The same in the stored form.
fn deep(metric: &Value, paths: &[(&str, Paths)]) -> Value {
    let mut deep = json!({ "type": metric.text("type") });
    for (member, parts) in paths.iter().filter(|(member, _)| metric.present(member)) {
        let target = deep.object(member);
        for (own, stored) in *parts {
            let value = metric.sub(member).sub(own).clone();
            match *stored {
                [name] => target.put(name, value),
                [outer, inner] if !value.is_null() => target.object(outer).put(inner, value),
                _ => {}
            }
        }
        if target.present("target") {
            let target = target.object("target");
            let kind = match (
                target.present("value"),
                target.present("averageUtilization"),
            ) {
                (true, _) => "Value",
                (false, true) => "Utilization",
                (false, false) => "AverageValue",
            };
            target.put("type", kind);
        }
    }
    deep
}

fn all(
    metrics: &[Value],
    one: fn(&Value, &[(&str, Paths)]) -> Value,
    paths: &[(&str, Paths)],
) -> Vec<Value> {
    metrics.iter().map(|metric| one(metric, paths)).collect()
}

/// The behavior is written as Go writes a struct without names for JSON.
fn capitalized(value: &Value, to_upper: bool) -> Value {
    match value {
        Value::Object(members) => {
            let first = |character: char| match to_upper {
                true => character.to_ascii_uppercase(),
                false => character.to_ascii_lowercase(),
            };
            let renamed = |(name, value): (&String, &Value)| {
                let mut letters = name.chars();
                let name: String = letters
                    .next()
                    .map(first)
                    .into_iter()
                    .chain(letters)
                    .collect();
                (name, capitalized(value, to_upper))
            };
            Value::Object(
                members
                    .iter()
                    .map(renamed)
                    .filter(|(_, value)| !value.is_null())
                    .collect::<Map<_, _>>(),
            )
        }
        Value::Array(items) => items
            .iter()
            .map(|item| capitalized(item, to_upper))
            .collect(),
        other => other.clone(),
    }
}

/// Its target is what this version has words for.
fn is_cpu_utilization(metric: &Value) -> bool {
    let resource = metric.sub("resource");
    resource.text("name") == "cpu" && resource.sub("target").present("averageUtilization")
}

fn from_stored(mut scaler: Value) -> Value {
    let (spec, status) = (scaler.sub("spec").clone(), scaler.sub("status").clone());
    let (cpu, others): (Vec<Value>, Vec<Value>) = spec
        .items("metrics")
        .iter()
        .cloned()
        .partition(is_cpu_utilization);
    let current = status.items("currentMetrics");
    let kept = [
        (METRICS, all(&others, flat, WANTED).into()),
        (CURRENT, all(current, flat, PRESENT).into()),
        (CONDITIONS, status.sub("conditions").clone()),
        (BEHAVIOR, capitalized(spec.sub("behavior"), true)),
    ];
    drop_annotations(&mut scaler);
    for (name, value) in kept {
        let is_empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        if !is_empty {
            scaler
                .object("metadata")
                .object("annotations")
                .put(name, value.to_string());
        }
    }
    let target = cpu.first().map(|metric| {
        metric
            .at(&["resource", "target", "averageUtilization"])
            .clone()
    });
    let is_cpu = |metric: &&Value| metric.sub("resource").text("name") == "cpu";
    let used = current
        .iter()
        .find(is_cpu)
        .map(|metric| metric.at(&["resource", "current", "averageUtilization"]));
    for field in ["metrics", "behavior"] {
        scaler.object("spec").remove_field(field);
    }
    scaler
        .object("spec")
        .put("targetCPUUtilizationPercentage", target.unwrap_or_default());
    if scaler.present("status") {
        let status = scaler.object("status");
        for field in ["currentMetrics", "conditions"] {
            status.remove_field(field);
        }
        status.put(
            "currentCPUUtilizationPercentage",
            used.cloned().unwrap_or_default(),
        );
        status.put_if_absent("currentReplicas", 0);
    }
    scaler
}

fn to_stored(mut scaler: Value) -> Value {
    let kept = |name: &str| {
        let text = scaler.at(&["metadata", "annotations", name]).as_str()?;
        serde_json::from_str::<Value>(text).ok()
    };
    let list = |name: &str| {
        kept(name)
            .and_then(|value| value.as_array().cloned())
            .unwrap_or_default()
    };
    let mut metrics = all(&list(METRICS), deep, WANTED);
    let current = all(&list(CURRENT), deep, PRESENT);
    let (conditions, behavior) = (kept(CONDITIONS), kept(BEHAVIOR));
    drop_annotations(&mut scaler);
    let spec = scaler.object("spec");
    let percent = spec
        .remove_field("targetCPUUtilizationPercentage")
        .filter(|percent| !percent.is_null());
    // Upstream's conversion has the default too, so an apply that passes through this version never
    // prunes the last metric.
    metrics.extend(
        percent
            .or(metrics.is_empty().then(|| USUAL_PERCENT.into()))
            .map(cpu_time),
    );
    spec.put("metrics", metrics);
    if let Some(behavior) = behavior {
        spec.put("behavior", capitalized(&behavior, false));
    }
    if scaler.present("status") {
        let status = scaler.object("status");
        let used = status
            .remove_field("currentCPUUtilizationPercentage")
            .filter(|used| !used.is_null());
        let of_cpu = used.map(|used| {
            let current =
                json!({ "averageUtilization": used, "averageValue": Quantity::ZERO.to_string() });
            json!([{ "type": "Resource", "resource": { "name": "cpu", "current": current } }])
        });
        let current = if current.is_empty() {
            of_cpu.unwrap_or_default()
        } else {
            current.into()
        };
        status.put("currentMetrics", current);
        status.put("conditions", conditions.unwrap_or_default());
    }
    scaler
}

fn drop_annotations(scaler: &mut Value) {
    if !scaler.sub("metadata").present("annotations") {
        return;
    }
    let metadata = scaler.object("metadata");
    for name in [METRICS, CURRENT, CONDITIONS, BEHAVIOR] {
        metadata.object("annotations").remove_field(name);
    }
    if metadata.map("annotations").is_some_and(Map::is_empty) {
        metadata.remove_field("annotations");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_has_a_field_of_its_own() {
        let own = json!({"metadata": {"name": "web"}, "spec": {"maxReplicas": 5, "targetCPUUtilizationPercentage": 70}});
        let target = json!({"type": "Utilization", "averageUtilization": 70});
        let metrics = json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]);
        let stored =
            json!({"metadata": {"name": "web"}, "spec": {"maxReplicas": 5, "metrics": metrics}});
        assert_eq!(to_stored(own.clone()), stored);
        assert_eq!(from_stored(stored), own);
    }

    #[test]
    fn what_has_no_words_here_is_not_lost() {
        let target = |kind: &str, field: &str, value: Value| json!({"type": kind, field: value});
        let metric =
            |kind: &str, member: &str, source: Value| json!({"type": kind, member: source});
        let metrics = json!([
            metric(
                "Resource",
                "resource",
                json!({"name": "memory", "target": target("Utilization", "averageUtilization", json!(60))})
            ),
            metric(
                "Pods",
                "pods",
                json!({"metric": {"name": "rps"}, "target": target("AverageValue", "averageValue", json!("1k"))})
            ),
            metric(
                "Object",
                "object",
                json!({"describedObject": {"kind": "Ingress", "name": "i"}, "metric": {"name": "rps"},
                "target": target("Value", "value", json!("2k"))})
            ),
            metric(
                "External",
                "external",
                json!({"metric": {"name": "q", "selector": {"matchLabels": {"a": "b"}}},
                "target": target("AverageValue", "averageValue", json!("30"))})
            ),
            metric(
                "Resource",
                "resource",
                json!({"name": "cpu", "target": target("Utilization", "averageUtilization", json!(50))})
            ),
        ]);
        let policies = json!([{"type": "Pods", "value": 4, "periodSeconds": 60}]);
        let current = json!({"averageUtilization": 7, "averageValue": "14m"});
        let stored = json!({
            "metadata": {"name": "web", "annotations": {"own": "x"}},
            "spec": {"maxReplicas": 5, "metrics": metrics, "behavior": {"scaleUp": {"selectPolicy": "Max", "policies": policies}}},
            "status": {"currentReplicas": 2, "desiredReplicas": 2, "conditions": [{"type": "AbleToScale", "status": "True"}],
                "currentMetrics": [metric("Resource", "resource", json!({"name": "cpu", "current": current}))]},
        });
        let own = from_stored(stored.clone());
        assert_eq!(
            own["spec"],
            json!({"maxReplicas": 5, "targetCPUUtilizationPercentage": 50})
        );
        assert_eq!(own["status"]["currentCPUUtilizationPercentage"], 7);
        let behavior = own["metadata"]["annotations"][BEHAVIOR]
            .as_str()
            .expect("an annotation");
        assert!(
            behavior.starts_with(r#"{"ScaleUp":{"SelectPolicy":"Max","Policies":[{"Type":"Pods","#),
            "{behavior}"
        );
        assert_eq!(to_stored(own), stored);
    }
}
