//! Requests and limits of a pod as a whole, beside those of its containers (KEP-2837).

use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::quantities::is_huge_pages;
use apiserver_validation::{Errors, Path, amounts};
use serde_json::Value;

/// With limits, what is not requested is what the containers request, or else the limit. For new
/// pods only: earlier releases stored pods without that, and a pod's spec may not change.
pub fn default(spec: &mut Value) {
    let [mut requests, mut limits] =
        ["requests", "limits"].map(|list| amounts::read(spec.sub("resources").sub(list)));
    if requests.is_empty() && limits.is_empty() {
        return;
    }
    for (name, limit) in amounts::of_containers(spec, "limits") {
        if is_huge_pages(&name) && !requests.contains_key(&name) {
            limits.entry(name).or_insert(limit);
        }
    }
    if limits.is_empty() {
        return;
    }
    let of_containers = amounts::of_containers(spec, "requests");
    let of_containers = of_containers
        .into_iter()
        .filter(|(name, _)| name == "cpu" || name == "memory");
    for (name, request) in of_containers.chain(limits.clone()) {
        requests.entry(name).or_insert(request);
    }
    for (list, amounts) in [("limits", limits), ("requests", requests)] {
        for (name, amount) in amounts {
            spec.object("resources")
                .object(list)
                .put_if_absent(&name, amount.to_string());
        }
    }
}

/// An update may leave out what the creation could.
pub fn default_as(spec: &mut Value, old: &Value) {
    if spec.sub("resources") != old.sub("resources") {
        default(spec);
    }
}

/// The pod has at least what its containers ask for.
pub fn validate(spec: &Value, path: &Path, errors: &mut Errors) {
    let path = path.child("resources");
    for list in ["requests", "limits"] {
        let own = amounts::read(spec.sub("resources").sub(list));
        for (name, sum) in amounts::of_containers(spec, list) {
            // Containers' limits may add up to more than they can have together.
            let Some(own) = own
                .get(&name)
                .filter(|_| list == "requests" || is_huge_pages(&name))
            else {
                continue;
            };
            if sum > *own {
                let detail =
                    format!("must be greater than or equal to aggregate container {list} of {sum}");
                errors.invalid(&path.child(list).key(&name), own.to_string(), detail);
            }
        }
    }
    let limits = amounts::read(spec.sub("resources").sub("limits"));
    for (index, container) in spec.items("containers").iter().enumerate() {
        for (name, limit) in amounts::read(container.sub("resources").sub("limits")) {
            if let Some(most) = limits.get(&name).filter(|most| limit > **most) {
                let detail = format!("must be less than or equal to pod limits of {most}");
                errors.invalid(
                    &path
                        .child("containers")
                        .index(index)
                        .key(&name)
                        .child("limits"),
                    limit.to_string(),
                    detail,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn spec(of_pod: Value, of_container: Value) -> Value {
        json!({"resources": of_pod, "containers": [{"resources": of_container}]})
    }

    #[test]
    fn requests_follow_from_containers_and_limits() {
        let sent = spec(
            json!({"limits": {"cpu": "2", "memory": "1Gi"}}),
            json!({"requests": {"cpu": "300m"}}),
        );
        let mut made = sent.clone();
        default(&mut made);
        assert_eq!(
            made["resources"]["requests"],
            json!({"cpu": "300m", "memory": "1Gi"})
        );
        for stored in [&made, &sent] {
            let mut again = sent.clone();
            default_as(&mut again, stored);
            assert_eq!(again, *stored);
        }
    }

    #[test]
    fn containers_get_no_more_than_their_pod() {
        let of = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": cpu}});
        let mut errors = Errors::new();
        validate(&spec(of("1"), of("2")), &Path::root("spec"), &mut errors);
        let expected = [
            "spec.resources.requests[cpu]: Invalid value: \"1\": must be greater than or equal to aggregate container requests of 2",
            "spec.resources.containers[0][cpu].limits: Invalid value: \"2\": must be less than or equal to pod limits of 1",
        ];
        assert_eq!(
            errors
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            expected
        );
    }
}
