//! What running pods and their containers were given, where that is not yet what their spec asks
//! for (KEP-1287).
//!
//! A pod's actor works on the pod as it is here: what a resize asks for reaches it when the node
//! has room. The API's status keeps what was given while the agent is away.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use nodeagent_host::resources::{quantity_milli, quantity_value};
use nodeagent_resources::spec;

/// The allocated resources, keyed by container name. Pod-level resources are under a name that no
/// container can have.
pub type Allocation = BTreeMap<String, ResourceRequirements>;

const WHOLE: &str = "";

/// What the pod asks for as a whole; mostly nothing.
pub fn whole(pod: &Pod) -> ResourceRequirements {
    spec::spec(pod).resources.clone().unwrap_or_default()
}

pub fn asked(pod: &Pod) -> Allocation {
    let of = |(container, _): (&Container, _)| {
        (
            container.name.clone(),
            container.resources.clone().unwrap_or_default(),
        )
    };
    spec::all_containers(pod)
        .map(of)
        .chain([(WHOLE.to_owned(), whole(pod))])
        .collect()
}

/// A container's resources with the pod's limits where it has none (KEP-2837).
pub fn within(own: &ResourceRequirements, whole: &ResourceRequirements) -> ResourceRequirements {
    let mut both = own.clone();
    for (name, limit) in whole.limits.iter().flatten() {
        both.limits
            .get_or_insert_default()
            .entry(name.clone())
            .or_insert_with(|| limit.clone());
    }
    both
}

/// What an agent before this one reported; what is asked for where it reported nothing.
pub fn reported(pod: &Pod) -> Allocation {
    let mut allocation = asked(pod);
    let status = pod.status.iter();
    let all =
        status.flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    for status in all.flat_map(|list| list.iter().flatten()) {
        if let (Some(given), Some(known)) = (&status.resources, allocation.get_mut(&status.name)) {
            known.clone_from(given);
        }
    }
    let given = pod
        .status
        .as_ref()
        .and_then(|status| status.resources.as_ref());
    if let Some((given, known)) = given.zip(allocation.get_mut(WHOLE)) {
        // The status also tells sums of the containers, which nobody asked of the whole.
        for (given, known) in [
            (&given.requests, &mut known.requests),
            (&given.limits, &mut known.limits),
        ] {
            let Some(known) = known else { continue };
            *known = known
                .keys()
                .filter_map(|name| Some((name.clone(), given.as_ref()?.get(name)?.clone())))
                .collect();
        }
    }
    allocation
}

/// The pod as if it asked for what it was given.
pub fn applied(pod: &Arc<Pod>, allocation: &Allocation) -> Arc<Pod> {
    if asked(pod) == *allocation {
        return pod.clone();
    }
    let mut given = Pod::clone(pod);
    let lists = given
        .spec
        .iter_mut()
        .flat_map(|spec| [Some(&mut spec.containers), spec.init_containers.as_mut()]);
    for container in lists.flatten().flatten() {
        if let Some(resources) = allocation.get(&container.name) {
            container.resources = Some(resources.clone());
        }
    }
    if let Some((spec, whole)) = given.spec.as_mut().zip(allocation.get(WHOLE)) {
        spec.resources =
            Some(whole.clone()).filter(|whole| *whole != ResourceRequirements::default());
    }
    Arc::new(given)
}

/// Whether a container has to begin anew to get `now` instead of `before`: its resize policy
/// decides for each resource whose request or limit changes.
pub fn needs_restart(
    container: &Container,
    before: &ResourceRequirements,
    now: &ResourceRequirements,
) -> bool {
    let cpu = |resources: &ResourceRequirements| {
        [&resources.requests, &resources.limits]
            .map(|list| list.as_ref()?.get("cpu").map(quantity_milli))
    };
    let memory = |resources: &ResourceRequirements| {
        [&resources.requests, &resources.limits]
            .map(|list| list.as_ref()?.get("memory").map(quantity_value))
    };
    container
        .resize_policy
        .iter()
        .flatten()
        .filter(|policy| policy.restart_policy == "RestartContainer")
        .any(|policy| match policy.resource_name.as_str() {
            "cpu" => cpu(before) != cpu(now),
            _ => memory(before) != memory(now),
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(resources: Value, status: Value) -> Arc<Pod> {
        let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
        let pod = json!({"spec": {"containers": [{"name": "a", "resources": resources, "resizePolicy": policy}]},
            "status": {"containerStatuses": [{"name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "resources": status}]}});
        Arc::new(serde_json::from_value(pod).expect("a pod"))
    }

    #[test]
    fn a_pod_has_what_it_was_given() {
        let (small, large) = (
            json!({"limits": {"cpu": "1"}}),
            json!({"limits": {"cpu": "2"}}),
        );
        let resized = pod(large.clone(), small.clone());
        let given = applied(&resized, &reported(&resized));
        assert_eq!(asked(&given), asked(&pod(small, json!(null))));
        assert!(Arc::ptr_eq(&applied(&resized, &asked(&resized)), &resized));
        let new = pod(large, json!(null));
        assert_eq!(reported(&new), asked(&new));
    }

    #[test]
    fn so_has_its_whole() {
        let of = |asked: Value, status: Value| -> Arc<Pod> {
            let pod = json!({"spec": {"containers": [], "resources": asked}, "status": {"resources": status}});
            Arc::new(serde_json::from_value(pod).expect("a pod"))
        };
        let (small, large) = (
            json!({"limits": {"cpu": "1"}}),
            json!({"limits": {"cpu": "2", "memory": "1Gi"}}),
        );
        let status = json!({"requests": {"cpu": "1m"}, "limits": {"cpu": "1"}});
        let (resized, same) = (of(large, status.clone()), of(small, status));
        assert_eq!(whole(&applied(&resized, &reported(&resized))), whole(&same));
        assert_eq!(reported(&same), asked(&same));
    }

    #[test]
    fn the_policy_of_what_changes_decides() {
        let of = |cpu: &str, request: &str, memory: &str| -> ResourceRequirements {
            let text =
                json!({"requests": {"memory": request}, "limits": {"cpu": cpu, "memory": memory}});
            serde_json::from_value(text).expect("resources")
        };
        let pod = pod(json!({}), json!(null));
        let container = &spec::app_containers(&pod)[0];
        let before = of("1", "1Gi", "2Gi");
        for (now, restarts) in [
            (of("2", "1Gi", "2Gi"), false),
            (of("1", "512Mi", "2Gi"), true),
            (of("1", "1Gi", "3Gi"), true),
            (of("1000m", "1Gi", "2048Mi"), false),
        ] {
            assert_eq!(needs_restart(container, &before, &now), restarts, "{now:?}");
        }
    }
}
