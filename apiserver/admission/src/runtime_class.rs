//! RuntimeClass: a pod that names a class gets its overhead, and goes only to nodes that have its
//! runtime.

use apiserver_pipeline::{Attributes, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_validation::amounts;
use apiserver_validation::fields::{Fields, FieldsMut};
use async_trait::async_trait;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::tolerations::merged;
use super::{assumed, forbidden, is_pod};

const ANOTHER_OVERHEAD: &str =
    "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead";
/// The classes that k3s creates by itself, for which its users have no manifest.
const OF_K3S: [&str; 10] = [
    "crun",
    "lunatic",
    "nvidia",
    "nvidia-experimental",
    "slight",
    "spin",
    "wasmedge",
    "wasmer",
    "wasmtime",
    "wws",
];

pub struct RuntimeClass;

#[async_trait]
impl Plugin for RuntimeClass {
    fn name(&self) -> &'static str {
        "RuntimeClass"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        is_pod(kind) && operation == Operation::Create && subresource.is_empty()
    }

    async fn admit(&self, attributes: &mut Attributes<'_>) -> Result<(), StatusError> {
        let Some(class) = class_of(attributes).await? else {
            return Ok(());
        };
        let spec = attributes.object.object("spec");
        apply(spec, &class).map_err(|why| forbidden(attributes, why))
    }

    /// Other plugins may have touched the overhead since.
    async fn validate(&self, attributes: &Attributes<'_>) -> Result<(), StatusError> {
        let class = class_of(attributes).await?;
        let due = class
            .as_ref()
            .map_or(&Value::Null, |class| class.at(&["overhead", "podFixed"]));
        let overhead = attributes.object.at(&["spec", "overhead"]);
        if due.is_null() && !overhead.is_null() {
            let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
            return Err(forbidden(attributes, why));
        }
        match amounts::read(due) == amounts::read(overhead) {
            true => Ok(()),
            false => Err(forbidden(attributes, ANOTHER_OVERHEAD)),
        }
    }
}

async fn class_of(attributes: &Attributes<'_>) -> Result<Option<Value>, StatusError> {
    let name = attributes.object.sub("spec").text("runtimeClassName");
    if name.is_empty() {
        return Ok(None);
    }
    match assumed::current(
        attributes.cluster,
        ("node.k8s.io", "runtimeclasses"),
        "",
        name,
    )
    .await?
    {
        Some(class) => class.value().map(Some),
        None => {
            let advice = if OF_K3S.contains(&name) {
                ". Unlike k3s, Keelson makes none: create it, with that name as its handler"
            } else {
                ""
            };
            Err(forbidden(
                attributes,
                format!("pod rejected: RuntimeClass {name:?} not found{advice}"),
            ))
        }
    }
}

/// Writes into the pod's spec what the class says of all its pods.
fn apply(spec: &mut Value, class: &Value) -> Result<(), String> {
    let overhead = class.at(&["overhead", "podFixed"]);
    if !overhead.is_null() {
        if spec.present("overhead")
            && amounts::read(spec.sub("overhead")) != amounts::read(overhead)
        {
            return Err(ANOTHER_OVERHEAD.to_owned());
        }
        spec.put("overhead", overhead.clone());
    }
    let scheduling = class.sub("scheduling");
    for (key, value) in scheduling.entries("nodeSelector") {
        let selector = spec.object("nodeSelector");
        if selector.present(key) && selector.text(key) != value {
            let present = selector.text(key);
            return Err(format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {value}; pod.spec.nodeSelector[{key}] = {present}"
            ));
        }
        selector.put(key, value);
    }
    if scheduling.present("tolerations") {
        let all = [spec.items("tolerations"), scheduling.items("tolerations")].concat();
        spec.put("tolerations", merged(&all));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn gvisor() -> Value {
        json!({
            "handler": "runsc",
            "overhead": {"podFixed": {"cpu": "250m"}},
            "scheduling": {
                "nodeSelector": {"runtime": "gvisor"},
                "tolerations": [{"key": "gvisor", "operator": "Exists"}],
            },
        })
    }

    #[test]
    fn a_pod_gets_what_its_class_says() {
        let mut spec = json!({"nodeSelector": {"disk": "ssd"}});
        apply(&mut spec, &gvisor()).expect("fits");
        let wanted = json!({
            "nodeSelector": {"disk": "ssd", "runtime": "gvisor"},
            "overhead": {"cpu": "250m"},
            "tolerations": [{"key": "gvisor", "operator": "Exists"}],
        });
        assert_eq!(spec, wanted);
        apply(&mut spec, &gvisor()).expect("again");
        assert_eq!(spec, wanted);
    }

    #[test]
    fn what_contradicts_the_class_is_refused() {
        let refused = |mut spec: Value| apply(&mut spec, &gvisor()).expect_err("a contradiction");
        assert_eq!(refused(json!({"overhead": {"cpu": "1"}})), ANOTHER_OVERHEAD);
        assert_eq!(
            refused(json!({"nodeSelector": {"runtime": "runc"}})),
            "conflict: runtimeClass.scheduling.nodeSelector[runtime] = gvisor; pod.spec.nodeSelector[runtime] = runc"
        );
    }
}
