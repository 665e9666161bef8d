//! A pod's quality of service, from its requests and limits. It is decided once, at creation.

use keelson_objects::pod::{Demand, QosClass};
use serde_json::Value;

use crate::fields::Fields;
use crate::quantity_of;

/// `Guaranteed`, `Burstable` or `BestEffort`.
pub fn class(spec: &Value) -> &'static str {
    let containers = spec
        .items("containers")
        .iter()
        .chain(spec.items("initContainers"));
    QosClass::of(demands(spec), containers.map(demands)).as_str()
}

fn demands(holder: &Value) -> [Demand; 2] {
    let amount =
        |list, name| quantity_of(holder.at(&["resources", list, name])).unwrap_or_default();
    QosClass::RESOURCES.map(|name| Demand {
        request: amount("requests", name),
        limit: amount("limits", name),
    })
}

#[cfg(test)]
mod tests {
    use super::class;
    use serde_json::json;

    #[test]
    fn the_class_follows_from_requests_and_limits() {
        let full = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1Gi"}});
        let table = [
            (json!([{"resources": {}}]), "BestEffort"),
            (json!([{"resources": full}]), "Guaranteed"),
            (json!([{"resources": full}, {"resources": {}}]), "Burstable"),
            (
                json!([{"resources": {"requests": {"cpu": "1"}}}]),
                "Burstable",
            ),
            (
                json!([{"resources": {"requests": {"cpu": "0"}}}]),
                "BestEffort",
            ),
        ];
        for (containers, expected) in table {
            assert_eq!(
                class(&json!({"containers": containers})),
                expected,
                "{containers}"
            );
        }
    }
}
