//! pods/resize: what a running pod and its containers ask for changes, and nothing else (KEP-1287).

use apiserver_registry::{Context, Variant};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path};
use keelson_objects::field::FieldError;
use serde_json::Value;

use super::containers::is_sidecar;
use super::{annotations, ephemeral, pod_level, qos, strategy};

const LISTS: [&str; 2] = ["containers", "initContainers"];
const RESIZABLE: [&str; 2] = ["cpu", "memory"];

pub struct Resize;

impl Variant for Resize {
    fn prepare(&self, _context: &Context<'_>, pod: &mut Value, old: &Value) {
        take_resources(pod, old);
    }

    fn validate(&self, _context: &Context<'_>, pod: &Value, old: &Value) -> Vec<FieldError> {
        validate(pod, old).into_vec()
    }
}

/// The stored pod with the resources that were sent. Other containers than its own are taken as
/// they are, to be refused.
fn take_resources(pod: &mut Value, old: &Value) {
    let sent = std::mem::replace(pod, ephemeral::unowned(old));
    let (sent, spec) = (sent.sub("spec"), pod.object("spec"));
    take(spec, sent, "resources");
    for list in LISTS {
        if !names(sent, list).eq(names(spec, list)) {
            take(spec, sent, list);
            continue;
        }
        for (container, wanted) in spec.items_mut(list).iter_mut().zip(sent.items(list)) {
            take(container, wanted, "resources");
            take(container, wanted, "resizePolicy");
        }
    }
    pod_level::default_as(spec, old.sub("spec"));
}

fn take(into: &mut Value, from: &Value, field: &str) {
    match from.sub(field) {
        Value::Null => drop(into.remove_field(field)),
        value => into.put(field, value.clone()),
    }
}

fn names<'a>(spec: &'a Value, list: &'a str) -> impl Iterator<Item = &'a str> {
    spec.items(list)
        .iter()
        .map(|container| container.text("name"))
}

fn validate(pod: &Value, old: &Value) -> Errors {
    let mut errors = Errors::new();
    let whole = Path::root("");
    if annotations::is_mirror(old) {
        errors.forbidden(&whole, "static pods cannot be resized");
        return errors;
    }
    if old.at(&["spec", "os"]).text("name") == "windows" {
        errors.forbidden(&whole, "windows pods cannot be resized");
        return errors;
    }
    strategy::validate_pod(pod, &mut errors);
    let path = Path::root("spec");
    let (spec, before) = (pod.sub("spec"), old.sub("spec"));
    let class = match old.sub("status").text("qosClass") {
        "" => qos::class(before),
        class => class,
    };
    if class != qos::class(spec) {
        errors.invalid(
            &path,
            class,
            "Pod QOS Class may not change as a result of resizing",
        );
    }
    if !is_supported(old) {
        errors.forbidden(&path, "Pod running on node without support for resize");
    }
    validate_whole(spec, before, &path, &mut errors);
    if !has_its_containers(spec, before, &path, &mut errors) {
        return errors;
    }
    for list in LISTS {
        let of_list = path.child(list);
        for (index, (container, was)) in spec.items(list).iter().zip(before.items(list)).enumerate()
        {
            let (now, was, own) = (
                container.sub("resources"),
                was.sub("resources"),
                of_list.index(index),
            );
            validate_removals(now, was, "resource", &own.child("resources"), &mut errors);
            match (list, same(&others(now), &others(was))) {
                (_, true) => {}
                ("containers", false) => {
                    errors.forbidden(&path, "only cpu and memory resources are mutable")
                }
                _ => errors.forbidden(
                    &own,
                    "only cpu and memory resources for init or sidecar containers are mutable",
                ),
            }
            let restarts = |policy: &Value| policy.text("restartPolicy") == "RestartContainer";
            let runs_once = list == "initContainers" && !is_sidecar(container);
            if runs_once && !same(now, was) && container.items("resizePolicy").iter().any(restarts)
            {
                let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
                errors.forbidden(&own, detail);
            }
        }
    }
    errors
}

/// What the pod has as a whole (KEP-5419).
fn validate_whole(spec: &Value, before: &Value, path: &Path, errors: &mut Errors) {
    let (now, was) = (spec.sub("resources"), before.sub("resources"));
    if now.is_null() && (was.map("requests").is_some() || was.map("limits").is_some()) {
        return errors.forbidden(
            &path.child("resources"),
            "pod-level resources cannot be removed",
        );
    }
    validate_removals(
        now,
        was,
        "pod-level resource",
        &path.child("resources"),
        errors,
    );
    if !same(&others(now), &others(was)) {
        errors.forbidden(
            path,
            "only cpu and memory resources are mutable at pod-level",
        );
    }
}

fn has_its_containers(spec: &Value, before: &Value, path: &Path, errors: &mut Errors) -> bool {
    for list in LISTS {
        let path = path.child(list);
        if spec.items(list).len() != before.items(list).len() {
            errors.forbidden(
                &path,
                format!("{list} may not be added or removed on resize"),
            );
            continue;
        }
        for (index, _) in names(spec, list)
            .zip(names(before, list))
            .enumerate()
            .filter(|(_, (now, was))| now != was)
        {
            errors.forbidden(
                &path.index(index).child("name"),
                format!("{list} may not be renamed or reordered on resize"),
            );
        }
    }
    LISTS
        .into_iter()
        .all(|list| names(spec, list).eq(names(before, list)))
}

/// What is limited or requested once stays so: only the amounts change.
fn validate_removals(now: &Value, was: &Value, what: &str, path: &Path, errors: &mut Errors) {
    for list in ["requests", "limits"] {
        let has_lost = was
            .map(list)
            .into_iter()
            .flatten()
            .any(|(name, _)| !now.sub(list).present(name));
        if has_lost {
            errors.forbidden(
                &path.child(list),
                format!("{what} {list} cannot be removed"),
            );
        }
    }
}

/// All that a resize leaves alone.
fn others(resources: &Value) -> Value {
    let mut rest = resources.clone();
    for list in ["requests", "limits"] {
        RESIZABLE
            .iter()
            .for_each(|name| drop(rest.object(list).remove_field(name)));
    }
    rest
}

/// An agent that can resize says what a running container has.
fn is_supported(pod: &Value) -> bool {
    let statuses = pod.sub("status").items("containerStatuses");
    let running = statuses
        .iter()
        .find(|status| status.sub("state").present("running"));
    running.is_none_or(|status| status.present("resources"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pod::defaults;

    fn pod(resources: Value) -> Value {
        let mut pod = json!({"metadata": {"name": "web"}, "spec": {
            "initContainers": [{"name": "i", "image": "b", "resources": {"requests": {"cpu": "1m"}}}],
            "containers": [{"name": "a", "image": "b", "resources": resources}],
        }, "status": {"qosClass": "Burstable"}});
        defaults::of_pod(&mut pod);
        pod
    }

    #[test]
    fn only_resources_are_taken() {
        let old = pod(json!({"requests": {"cpu": "1"}}));
        let mut sent = pod(json!({"requests": {"cpu": "2"}}));
        sent["spec"]["containers"][0]["image"] = json!("other");
        sent["metadata"]["labels"] = json!({"a": "b"});
        take_resources(&mut sent, &old);
        assert_eq!(sent, pod(json!({"requests": {"cpu": "2"}})));
    }

    #[test]
    fn the_whole_and_init_containers_are_resized_too() {
        let mut old = pod(json!({}));
        old["spec"]["resources"] = json!({"requests": {"cpu": "1"}});
        let table = [
            ("/spec/resources/requests/cpu", json!("2"), None),
            (
                "/spec/initContainers/0/resources/requests/cpu",
                json!("2m"),
                None,
            ),
            (
                "/spec/resources",
                Value::Null,
                Some("spec.resources: Forbidden: pod-level resources cannot be removed"),
            ),
            (
                "/spec/resources/requests",
                json!({"memory": "1Gi"}),
                Some(
                    "spec.resources.requests: Forbidden: pod-level resource requests cannot be removed",
                ),
            ),
            (
                "/spec/containers/0/name",
                json!("z"),
                Some(
                    "spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize",
                ),
            ),
            (
                "/spec/initContainers",
                json!([]),
                Some(
                    "spec.initContainers: Forbidden: initContainers may not be added or removed on resize",
                ),
            ),
        ];
        for (pointer, value, expected) in table {
            let mut sent = old.clone();
            *sent.pointer_mut(pointer).expect("the pod has it") = value.clone();
            take_resources(&mut sent, &old);
            let found: Vec<String> = validate(&sent, &old)
                .into_vec()
                .iter()
                .map(ToString::to_string)
                .collect();
            assert_eq!(found, Vec::from_iter(expected), "{pointer}");
            assert_eq!(sent.pointer(pointer).unwrap_or(&Value::Null), &value);
        }
    }

    #[test]
    fn what_may_not_change_is_named() {
        let old = json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"memory": "2Gi"}});
        let table: [(Value, &[&str]); 5] = [
            (
                json!({"requests": {"cpu": "2", "memory": "1Gi"}, "limits": {"memory": "2Gi", "cpu": "3"}}),
                &[],
            ),
            (
                json!({"requests": {"memory": "1Gi"}, "limits": {"memory": "2Gi"}}),
                &[
                    "spec.containers[0].resources.requests: Forbidden: resource requests cannot be removed",
                ],
            ),
            (
                json!({"requests": {"cpu": "1", "memory": "1Gi"}}),
                &[
                    "spec.containers[0].resources.limits: Forbidden: resource limits cannot be removed",
                ],
            ),
            (
                json!({"requests": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "1Gi"}, "limits": {"memory": "2Gi"}}),
                &["spec: Forbidden: only cpu and memory resources are mutable"],
            ),
            (
                json!({"requests": {"cpu": "1", "memory": "3Gi"}, "limits": {"memory": "2Gi"}}),
                &[
                    "spec.containers[0].resources.requests: Invalid value: \"3Gi\": must be less than or equal to memory limit of 2Gi",
                ],
            ),
        ];
        for (new, expected) in table {
            let found = validate(&pod(new.clone()), &pod(old.clone())).into_vec();
            assert_eq!(
                found.iter().map(ToString::to_string).collect::<Vec<_>>(),
                expected,
                "{new}"
            );
        }
        let mut best_effort = pod(json!({}));
        best_effort["spec"]["initContainers"] = json!([]);
        best_effort["status"]["qosClass"] = json!("BestEffort");
        let mut asking = best_effort.clone();
        asking["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}});
        let found = validate(&asking, &best_effort).into_vec();
        assert_eq!(
            found.iter().map(ToString::to_string).collect::<Vec<_>>(),
            [
                "spec: Invalid value: \"BestEffort\": Pod QOS Class may not change as a result of resizing"
            ]
        );
    }
}
