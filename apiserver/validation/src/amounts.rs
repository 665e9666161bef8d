//! Lists of resources with their amounts, and what a pod comes to.

use std::collections::BTreeMap;

use keelson_formats::quantity::Quantity;
use keelson_objects::pod::{self, Amount};
use serde_json::Value;

use crate::fields::Fields;
use crate::quantity_of;

pub type Amounts = BTreeMap<String, Quantity>;

pub fn read(list: &Value) -> Amounts {
    let amounts = list.as_object().into_iter().flatten();
    amounts
        .filter_map(|(name, amount)| Some((name.clone(), quantity_of(amount)?)))
        .collect()
}

pub fn to_value(amounts: &Amounts) -> Value {
    amounts
        .iter()
        .map(|(name, amount)| (name.clone(), Value::from(amount.to_string())))
        .collect()
}

/// `cpu=500m,pods=1`.
pub fn text(amounts: &Amounts) -> String {
    amounts
        .iter()
        .map(|(name, amount)| format!("{name}={amount}"))
        .collect::<Vec<_>>()
        .join(",")
}

pub fn add(into: &mut Amounts, more: &Amounts) {
    into.increase(more);
}

/// The `requests` or `limits` of a pod. What is said of it as a whole counts instead of its
/// containers' (KEP-2837).
pub fn of_pod(spec: &Value, list: &str) -> Amounts {
    let mut all = of_containers(spec, list);
    all.extend(read(spec.sub("resources").sub(list)));
    all
}

/// The same with the runtime's overhead.
pub fn effective(spec: &Value, list: &str) -> Amounts {
    let (peak, whole) = (
        of_containers(spec, list),
        read(spec.sub("resources").sub(list)),
    );
    match list {
        "limits" => pod::effective_limits(peak, whole, read(spec.sub("overhead"))),
        _ => pod::effective_requests(peak, whole, &read(spec.sub("overhead"))),
    }
}

/// At the pod's greediest moment: all containers and sidecars together, or an init container beside
/// the sidecars before it (KEP-753).
pub fn of_containers(spec: &Value, list: &str) -> Amounts {
    let of = |holder: &Value| read(holder.sub("resources").sub(list));
    let init = spec
        .items("initContainers")
        .iter()
        .map(|container| (of(container), container.sub("restartPolicy").as_str()));
    pod::peak(init, spec.items("containers").iter().map(of))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pods_greediest_moment_counts() {
        let asks = |cpu: &str| json!({"resources": {"requests": {"cpu": cpu}}});
        let sidecar = json!({"restartPolicy": "Always", "resources": {"requests": {"cpu": "1"}}});
        let table = [
            (
                json!({"containers": [asks("1"), asks("500m")]}),
                "cpu=1500m",
            ),
            (
                json!({"containers": [asks("1")], "initContainers": [asks("3"), asks("2")]}),
                "cpu=3",
            ),
            (
                json!({"containers": [asks("1")], "initContainers": [sidecar, asks("2")]}),
                "cpu=3",
            ),
            (
                json!({"containers": [asks("1")], "resources": {"requests": {"cpu": "4"}}}),
                "cpu=4",
            ),
            (json!({"containers": [{}]}), ""),
        ];
        for (spec, expected) in table {
            assert_eq!(text(&of_pod(&spec, "requests")), expected, "{spec}");
            assert!(of_pod(&spec, "limits").is_empty());
        }
    }
}
