//! Quality-of-service classes: Guaranteed, Burstable, BestEffort, from the requests and limits of a
//! pod.

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use keelson_objects::pod::Demand;
pub use keelson_objects::pod::QosClass as Class;
use nodeagent_resources::spec;

/// The class of a pod: what the API server recorded at creation, or else computed from its spec.
pub fn class(pod: &Pod) -> Class {
    match pod
        .status
        .as_ref()
        .and_then(|status| status.qos_class.as_deref())
    {
        Some("Guaranteed") => Class::Guaranteed,
        Some("Burstable") => Class::Burstable,
        Some("BestEffort") => Class::BestEffort,
        _ => compute(pod),
    }
}

fn compute(pod: &Pod) -> Class {
    let containers =
        spec::all_containers(pod).map(|(container, _)| demands(container.resources.as_ref()));
    Class::of(demands(spec::spec(pod).resources.as_ref()), containers)
}

/// No API server has filled in the requests of a static pod, which default to the limits.
fn demands(resources: Option<&ResourceRequirements>) -> [Demand; 2] {
    let lists = resources.map_or([None, None], |resources| {
        [resources.requests.as_ref(), resources.limits.as_ref()]
    });
    Class::RESOURCES.map(|name| {
        let [request, limit] = lists.map(|list| list?.get(name)?.0.parse().ok());
        Demand {
            request: request.or(limit).unwrap_or_default(),
            limit: limit.unwrap_or_default(),
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn classes_follow_requests_and_limits() {
        let fixed = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1024Mi"}});
        let table = [
            (json!([{}]), Class::BestEffort),
            (
                json!([{"resources": {"requests": {"cpu": "0"}}}]),
                Class::BestEffort,
            ),
            (
                json!([{"resources": {"requests": {"cpu": "1m"}}}]),
                Class::Burstable,
            ),
            (
                json!([{"resources": {"limits": {"cpu": "1", "memory": "1Gi"}}}]),
                Class::Guaranteed,
            ),
            (json!([{"resources": fixed}]), Class::Guaranteed),
            (json!([{"resources": fixed}, {}]), Class::Burstable),
            (
                json!([{"resources": {"limits": {"memory": "1Gi"}}}]),
                Class::Burstable,
            ),
        ];
        for (mut containers, want) in table {
            for (index, container) in containers
                .as_array_mut()
                .expect("a list")
                .iter_mut()
                .enumerate()
            {
                container["name"] = json!(format!("c{index}"));
            }
            let pod: Pod =
                serde_json::from_value(json!({"spec": {"containers": containers}})).expect("a pod");
            assert_eq!(class(&pod), want, "{containers}");
        }
    }
}
