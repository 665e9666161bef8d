//! Scopes: which of the objects a quota is about.

use apiserver_validation::fields::Fields;
use apiserver_validation::pods::qos;
use serde_json::Value;

use super::usage::Measure;

/// Whether all scopes of the quota cover the object.
pub fn cover(quota: &Value, measure: Measure, object: &Value) -> bool {
    let spec = quota.sub("spec");
    let holds = |scope: &str, operator: &str, values: &[Value]| match measure {
        Measure::Pods => holds_for_pod(scope, operator, values, object.sub("spec")),
        Measure::Claims if scope == "VolumeAttributesClass" => is_selected(
            object.sub("spec").text("volumeAttributesClassName"),
            operator,
            values,
        ),
        _ => false,
    };
    spec.strings("scopes")
        .all(|scope| holds(scope, "Exists", &[]))
        && spec
            .sub("scopeSelector")
            .items("matchExpressions")
            .iter()
            .all(|one| {
                holds(
                    one.text("scopeName"),
                    one.text("operator"),
                    one.items("values"),
                )
            })
}

fn holds_for_pod(scope: &str, operator: &str, values: &[Value], pod: &Value) -> bool {
    let has_deadline = || pod.int("activeDeadlineSeconds").is_some();
    match scope {
        "Terminating" => has_deadline(),
        "NotTerminating" => !has_deadline(),
        "BestEffort" => qos::class(pod) == "BestEffort",
        "NotBestEffort" => qos::class(pod) != "BestEffort",
        "PriorityClass" => is_selected(pod.text("priorityClassName"), operator, values),
        "CrossNamespacePodAffinity" => looks_elsewhere(pod.sub("affinity")),
        _ => false,
    }
}

fn is_selected(class: &str, operator: &str, values: &[Value]) -> bool {
    let is_listed = || values.iter().any(|value| value == class);
    match operator {
        "In" => !class.is_empty() && is_listed(),
        "NotIn" => class.is_empty() || !is_listed(),
        "Exists" => !class.is_empty(),
        "DoesNotExist" => class.is_empty(),
        _ => false,
    }
}

/// Whether a term of pod affinity is about pods of other namespaces.
fn looks_elsewhere(affinity: &Value) -> bool {
    let is_elsewhere =
        |term: &Value| !term.items("namespaces").is_empty() || term.present("namespaceSelector");
    ["podAffinity", "podAntiAffinity"]
        .iter()
        .map(|side| affinity.sub(side))
        .any(|side| {
            let preferred = side
                .items("preferredDuringSchedulingIgnoredDuringExecution")
                .iter();
            side.items("requiredDuringSchedulingIgnoredDuringExecution")
                .iter()
                .any(is_elsewhere)
                || preferred
                    .map(|term| term.sub("podAffinityTerm"))
                    .any(is_elsewhere)
        })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_scope_has_to_hold() {
        let plain = json!({"containers": [{}]});
        let mut high = plain.clone();
        high["priorityClassName"] = "high".into();
        high["activeDeadlineSeconds"] = 5.into();
        let near = json!({"containers": [{}], "affinity": {"podAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": {"namespaceSelector": {}}}]}}});
        let class = |operator: &str, values: Value| {
            let one = json!({"scopeName": "PriorityClass", "operator": operator, "values": values});
            json!({"scopeSelector": {"matchExpressions": [one]}})
        };
        let table = [
            (json!({}), &plain, true),
            (
                json!({"scopes": ["BestEffort", "NotTerminating"]}),
                &plain,
                true,
            ),
            (
                json!({"scopes": ["BestEffort", "Terminating"]}),
                &plain,
                false,
            ),
            (json!({"scopes": ["PriorityClass"]}), &plain, false),
            (
                json!({"scopes": ["PriorityClass", "Terminating"]}),
                &high,
                true,
            ),
            (class("In", json!(["high"])), &high, true),
            (class("NotIn", json!(["high"])), &high, false),
            (class("NotIn", json!(["high"])), &plain, true),
            (class("DoesNotExist", json!([])), &plain, true),
            (
                json!({"scopes": ["CrossNamespacePodAffinity"]}),
                &near,
                true,
            ),
            (
                json!({"scopes": ["CrossNamespacePodAffinity"]}),
                &plain,
                false,
            ),
        ];
        for (quota, pod, expected) in table {
            let covers = cover(
                &json!({"spec": quota}),
                Measure::Pods,
                &json!({"spec": pod}),
            );
            assert_eq!(covers, expected, "{quota} {pod}");
        }
        assert!(!cover(
            &json!({"spec": {"scopes": ["BestEffort"]}}),
            Measure::Number,
            &json!({})
        ));
    }
}
