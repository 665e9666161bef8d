//! What an evicted pod's status says: upstream's words, with the space at their end.

use keelson_formats::quantity::{Format, Quantity};
use nodeagent_host::machine::pressure::{Resource, Shortage};
use nodeagent_host::resources::quantity_value;
use nodeagent_resources::spec;

use super::ranking::Candidate;

pub fn of_eviction(candidate: &Candidate, shortage: &Shortage) -> String {
    let resource = shortage.resource;
    let name = resource.name();
    let format = match resource {
        Resource::Memory | Resource::Disk => Format::BinarySi,
        Resource::Inodes | Resource::Pids => Format::DecimalSi,
    };
    let amount = |amount: u64| Quantity::units(i64::try_from(amount).unwrap_or(i64::MAX), format);
    let mut message = format!(
        "The node was low on resource: {name}. Threshold quantity: {}, available: {}. ",
        amount(shortage.threshold),
        amount(shortage.available)
    );
    if matches!(resource, Resource::Inodes | Resource::Pids) {
        return message;
    }
    for (container, usage) in &candidate.containers {
        let Some((spec, _)) = spec::find_container(&candidate.pod, container) else {
            continue;
        };
        let requests = spec
            .resources
            .as_ref()
            .and_then(|resources| resources.requests.as_ref());
        let request = requests.and_then(|requests| requests.get(name));
        if u64::try_from(request.map_or(0, quantity_value)).is_ok_and(|request| *usage > request) {
            let request = request.map_or("0", |request| request.0.as_str());
            message += &format!(
                "Container {container} was using {}, request is {request}, has larger consumption of {name}. ",
                amount(*usage)
            );
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn it_names_who_used_more_than_was_asked_for() {
        let pod = json!({"metadata": {"name": "web"}, "spec": {"containers": [
            {"name": "hog"}, {"name": "fair", "resources": {"requests": {"memory": "1Gi"}}}]}});
        let candidate = Candidate {
            pod: serde_json::from_value(pod).expect("a pod"),
            usage: 0,
            containers: vec![
                ("hog".to_owned(), 900 << 20),
                ("fair".to_owned(), 900 << 20),
            ],
        };
        let shortage = |resource| Shortage {
            resource,
            threshold: 100 << 20,
            available: 43_268 << 10,
        };
        assert_eq!(
            of_eviction(&candidate, &shortage(Resource::Memory)),
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 43268Ki. \
             Container hog was using 900Mi, request is 0, has larger consumption of memory. "
        );
        let pids = of_eviction(
            &candidate,
            &Shortage {
                resource: Resource::Pids,
                threshold: 3276,
                available: 12,
            },
        );
        assert_eq!(
            pids,
            "The node was low on resource: pids. Threshold quantity: 3276, available: 12. "
        );
    }
}
