//! What a pod needs beside a node.

use apiserver_validation::fields::{Fields, FieldsMut};
use serde_json::{Value, json};

use crate::model::Pod;
use crate::objects::Ref;

/// Whether a pod like this one can be created and started only while the built-in object exists.
pub fn needs(pod: &Pod, object: &Value) -> bool {
    let (this, spec) = (Ref::of(object), &pod.spec);
    match &*this.kind {
        "ServiceAccount" => this.name != "default" && spec.service_account_name == this.name,
        "PriorityClass" => {
            spec.priority_class_name == this.name && object.flag("globalDefault") != Some(true)
        }
        "RuntimeClass" => spec.runtime_class_name == this.name,
        _ => pod
            .all_uses()
            .any(|used| !used.source.optional && used.object == this),
    }
}

pub fn make_ready(pod: &mut Value, node: &str, now: &str) {
    pod.object("spec").put("nodeName", node);
    let ready = json!({ "type": "Ready", "status": "True", "lastTransitionTime": now });
    pod.put(
        "status",
        json!({ "phase": "Running", "conditions": [ready] }),
    );
}

/// Leaves out what matters only once the pod runs, which is most of a large one. No controller,
/// quota or scheduler reads it.
pub fn abridge(pod: &mut Value) {
    const OF_CONTAINER: [&str; 10] = [
        "args",
        "command",
        "env",
        "envFrom",
        "lifecycle",
        "livenessProbe",
        "readinessProbe",
        "securityContext",
        "startupProbe",
        "volumeMounts",
    ];
    pod.object("metadata").remove_field("managedFields");
    for list in ["/spec/initContainers", "/spec/containers"] {
        for container in pod
            .pointer_mut(list)
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            OF_CONTAINER
                .iter()
                .for_each(|field| drop(container.remove_field(field)));
        }
    }
}
