//! LimitRanger: containers that ask for nothing get what their namespace has for them, and nobody
//! asks for more, less, or a wider range than it allows.

use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::amounts;
use apiserver_validation::amounts::Amounts;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_formats::quantity::Quantity;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::{assumed, forbidden, is_pod};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";
const CLAIM: &str = "PersistentVolumeClaim";

pub struct LimitRanger;

#[async_trait]
impl Plugin for LimitRanger {
    fn name(&self) -> &'static str {
        "LimitRanger"
    }

    /// What a pod's containers ask for is changed by a resize only.
    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        let is_claim = kind.group.is_empty()
            && kind.resource == "persistentvolumeclaims"
            && subresource.is_empty();
        match operation {
            Operation::Create => subresource.is_empty() && (is_pod(kind) || is_claim),
            Operation::Update => is_claim || (is_pod(kind) && subresource == "resize"),
            Operation::Delete | Operation::Connect => false,
        }
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        if is_pod(attributes.kind) && attributes.operation == Operation::Create {
            let limits = limits(attributes);
            fill(attributes.object, &limits);
        }
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        if attributes
            .old_object
            .is_some_and(|old| meta::deletion_timestamp(old).is_some())
        {
            return Ok(());
        }
        let spec = attributes.object.sub("spec");
        for limits in limits(attributes).chunk_by(|one, next| one.range == next.range) {
            let mut problems = Vec::new();
            for limit in limits {
                match is_pod(attributes.kind) {
                    true => check_pod(spec, &limit.value, &mut problems),
                    false => check_claim(spec, &limit.value, &mut problems),
                }
            }
            if !problems.is_empty() {
                return Err(forbidden(attributes, aggregate(&problems)));
            }
        }
        Ok(())
    }
}

/// An item of a LimitRange.
struct Limit {
    range: Arc<str>,
    value: Value,
}

fn limits(attributes: &Attributes<'_>) -> Vec<Limit> {
    let ranges = assumed::list(
        attributes.cluster,
        ("", "limitranges"),
        attributes.namespace,
    );
    let of = |range: &Arc<Entry>| {
        let name: Arc<str> = range.name().into();
        let limits = range
            .value()
            .map(|range| range.sub("spec").items("limits").to_vec())
            .unwrap_or_default();
        limits.into_iter().map(move |value| Limit {
            range: name.clone(),
            value,
        })
    };
    ranges.iter().flat_map(of).collect()
}

/// Gives every container what it does not ask for itself, and notes that in an annotation.
fn fill(pod: &mut Value, limits: &[Limit]) {
    let (mut requests, mut most) = (Amounts::new(), Amounts::new());
    for limit in limits
        .iter()
        .filter(|limit| limit.value.text("type") == "Container")
    {
        requests.extend(amounts::read(limit.value.sub("defaultRequest")));
        most.extend(amounts::read(limit.value.sub("default")));
    }
    let mut notes = Vec::new();
    for (list, called) in [
        ("containers", "container"),
        ("initContainers", "init container"),
    ] {
        for container in pod.object("spec").items_mut(list) {
            let name = container.text("name").to_owned();
            for (field, defaults, word) in [
                ("requests", &requests, "request"),
                ("limits", &most, "limit"),
            ] {
                let asked = amounts::read(container.sub("resources").sub(field));
                let missing: Vec<_> = defaults
                    .iter()
                    .filter(|(name, _)| !asked.contains_key(*name))
                    .collect();
                if missing.is_empty() {
                    continue;
                }
                let target = container.object("resources").object(field);
                missing
                    .iter()
                    .for_each(|(name, amount)| target.put(name, amount.to_string()));
                let missing: Vec<&str> = missing.iter().map(|(name, _)| name.as_str()).collect();
                notes.push(format!("{} {word} for {called} {name}", missing.join(", ")));
            }
        }
    }
    if !notes.is_empty() {
        let note = format!("LimitRanger plugin set: {}", notes.join("; "));
        pod.object("metadata")
            .object("annotations")
            .put(ANNOTATION, note);
    }
}

fn check_pod(spec: &Value, limit: &Value, problems: &mut Vec<String>) {
    match limit.text("type") {
        "Container" => {
            for container in spec
                .items("containers")
                .iter()
                .chain(spec.items("initContainers"))
            {
                let of = |list| amounts::read(container.sub("resources").sub(list));
                check(limit, &of("requests"), Some(&of("limits")), problems);
            }
        }
        "Pod" => {
            let of = |list| amounts::of_pod(spec, list);
            check(limit, &of("requests"), Some(&of("limits")), problems);
        }
        _ => {}
    }
}

fn check_claim(spec: &Value, limit: &Value, problems: &mut Vec<String>) {
    if limit.text("type") == CLAIM {
        check(
            limit,
            &amounts::read(spec.at(&["resources", "requests"])),
            None,
            problems,
        );
    }
}

/// Holds requests and limits against one item. Claims have no limits: what they ask for is what
/// they get.
fn check(limit: &Value, requests: &Amounts, limits: Option<&Amounts>, problems: &mut Vec<String>) {
    let kind = limit.text("type");
    let most = |name: &str| limits.and_then(|limits| limits.get(name));
    for (name, least) in amounts::read(limit.sub("min")) {
        let rule = format!("minimum {name} usage per {kind} is {least}");
        match (requests.get(&name), most(&name)) {
            (None, _) => problems.push(format!("{rule}.  No request is specified")),
            (Some(asked), _) if *asked < least => {
                problems.push(format!("{rule}, but request is {asked}"))
            }
            (_, Some(asked)) if *asked < least => {
                problems.push(format!("{rule}, but limit is {asked}"))
            }
            _ => {}
        }
    }
    for (name, greatest) in amounts::read(limit.sub("max")) {
        let rule = format!("maximum {name} usage per {kind} is {greatest}");
        let is_over = |asked: &&Quantity| **asked > greatest;
        match (requests.get(&name), most(&name)) {
            (None, _) if limits.is_none() => {
                problems.push(format!("{rule}.  No request is specified"))
            }
            (_, None) if limits.is_some() => {
                problems.push(format!("{rule}.  No limit is specified"))
            }
            (asked, most) => {
                if let Some(most) = most.filter(is_over) {
                    problems.push(format!("{rule}, but limit is {most}"));
                } else if let Some(asked) = asked.filter(is_over) {
                    problems.push(format!("{rule}, but request is {asked}"));
                }
            }
        }
    }
    for (name, ratio) in amounts::read(limit.sub("maxLimitRequestRatio")) {
        let rule = format!("{name} max limit to request ratio per {kind} is {ratio}");
        let given = |amount: &&Quantity| !amount.is_zero();
        match (requests.get(&name).filter(given), most(&name).filter(given)) {
            (None, _) => problems.push(format!(
                "{rule}, but no request is specified or request is 0"
            )),
            (_, None) => problems.push(format!("{rule}, but no limit is specified or limit is 0")),
            (Some(asked), Some(most)) => {
                let present = most.as_f64() / asked.as_f64();
                if present > ratio.as_f64() {
                    problems.push(format!("{rule}, but provided ratio is {present:.6}"));
                }
            }
        }
    }
}

/// One problem as it is, several in brackets, and each once.
fn aggregate(problems: &[String]) -> String {
    let mut all: Vec<&str> = Vec::new();
    for problem in problems {
        if !all.contains(&problem.as_str()) {
            all.push(problem);
        }
    }
    if let [one] = all.as_slice() {
        (*one).to_owned()
    } else {
        format!("[{}]", all.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_get_what_they_do_not_ask_for() {
        let limit = |value: Value| Limit {
            range: "r".into(),
            value,
        };
        let limits = [
            limit(
                json!({"type": "Container", "default": {"cpu": "1"}, "defaultRequest": {"cpu": "500m"}}),
            ),
            limit(
                json!({"type": "Container", "default": {"memory": "512Mi"}, "defaultRequest": {"memory": "256Mi"}}),
            ),
        ];
        let own =
            json!({"requests": {"cpu": "100m", "memory": "1Mi"}, "limits": {"memory": "1Mi"}});
        let mut pod =
            json!({"spec": {"containers": [{"name": "a"}, {"name": "b", "resources": own}]}});
        fill(&mut pod, &limits);
        let containers = pod.sub("spec").items("containers");
        let expected = json!({"requests": {"cpu": "500m", "memory": "256Mi"}, "limits": {"cpu": "1", "memory": "512Mi"}});
        assert_eq!(containers[0]["resources"], expected);
        assert_eq!(
            containers[1]["resources"]["limits"],
            json!({"cpu": "1", "memory": "1Mi"})
        );
        assert_eq!(
            pod.at(&["metadata", "annotations", ANNOTATION]),
            "LimitRanger plugin set: cpu, memory request for container a; cpu, memory limit for container a; \
             cpu limit for container b"
        );
        let silent = json!({"spec": {"containers": [{"name": "a"}]}});
        let mut same = silent.clone();
        fill(&mut same, &[]);
        assert_eq!(same, silent);
    }

    #[test]
    fn who_asks_for_too_much_or_too_little_is_told() {
        let pod = |requests: Value, limits: Value| json!({"containers": [{"resources": {"requests": requests, "limits": limits}}]});
        let (least, most) = (json!({"cpu": "1"}), json!({"cpu": "2"}));
        let bounds = json!({"type": "Container", "min": least, "max": most});
        let ratio = json!({"type": "Pod", "maxLimitRequestRatio": {"cpu": "1500m"}});
        let table = [
            (&bounds, pod(json!({"cpu": "1"}), json!({"cpu": "2"})), ""),
            (
                &bounds,
                pod(json!({"cpu": "1m"}), most.clone()),
                "minimum cpu usage per Container is 1, but request is 1m",
            ),
            (
                &bounds,
                pod(least.clone(), json!({"cpu": "3"})),
                "maximum cpu usage per Container is 2, but limit is 3",
            ),
            (
                &bounds,
                pod(least.clone(), json!({})),
                "maximum cpu usage per Container is 2.  No limit is specified",
            ),
            (
                &bounds,
                json!({"containers": [{}, {}]}),
                "[minimum cpu usage per Container is 1.  No request is specified, \
                 maximum cpu usage per Container is 2.  No limit is specified]",
            ),
            (
                &ratio,
                pod(least, most),
                "cpu max limit to request ratio per Pod is 1500m, but provided ratio is 2.000000",
            ),
        ];
        for (limit, spec, expected) in table {
            let mut problems = Vec::new();
            check_pod(&spec, limit, &mut problems);
            let found = if problems.is_empty() {
                String::new()
            } else {
                aggregate(&problems)
            };
            assert_eq!(found, expected, "{limit} {spec}");
        }
    }

    #[test]
    fn claims_have_bounds() {
        let limit = json!({"type": CLAIM, "min": {"storage": "1Gi"}, "max": {"storage": "2Gi"}});
        let checked = |storage: &str| {
            let mut problems = Vec::new();
            check_claim(
                &json!({"resources": {"requests": {"storage": storage}}}),
                &limit,
                &mut problems,
            );
            problems.join("; ")
        };
        assert_eq!(checked("1500Mi"), "");
        assert_eq!(
            checked("3Gi"),
            "maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi"
        );
        assert_eq!(
            checked("1Mi"),
            "minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 1Mi"
        );
    }
}
