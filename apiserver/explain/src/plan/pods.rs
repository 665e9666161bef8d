//! What a pod needs beside a node.

use keelson_objects::meta;
use serde_json::{Value, json};

use crate::fields::{Fields, FieldsMut};
use crate::model::Pod;
use crate::objects::Ref;

/// Whether a pod like this one can be created and started only while the built-in object exists.
pub fn needs(pod: &Pod, object: &Value) -> bool {
    let (this, spec) = (Ref::of(object), &pod.spec);
    match &*this.kind {
        "ServiceAccount" => this.name != "default" && spec.service_account_name == this.name,
        "PriorityClass" => spec.priority_class_name == this.name && object.flag("globalDefault") != Some(true),
        "RuntimeClass" => spec.runtime_class_name == this.name,
        _ => pod.all_uses().any(|used| !used.source.optional && used.object == this),
    }
}

/// The claims that are made for the pod's ephemeral volumes.
pub fn ephemeral_claims(pod: &Value) -> Vec<Value> {
    let claim = |volume: &Value| {
        let template =
            Some(volume.sub("ephemeral").sub("volumeClaimTemplate")).filter(|template| template.is_object())?;
        let name = format!("{}-{}", meta::name(pod), volume.text("name"));
        let metadata = json!({ "name": name, "namespace": meta::namespace(pod), "ownerReferences": [meta::controller_reference(pod, "v1", "Pod")] });
        Some(
            json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": template.sub("spec") }),
        )
    };
    pod.sub("spec").items("volumes").iter().filter_map(claim).collect()
}

pub fn make_ready(pod: &mut Value, node: &str, now: &str) {
    pod.object("spec").put("nodeName", node);
    pod.put(
        "status",
        json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True", "lastTransitionTime": now }] }),
    );
}

/// Leaves out what matters only once the pod runs, which is most of a large one. No controller, quota or scheduler reads it.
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
        for container in pod.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            OF_CONTAINER.iter().for_each(|field| drop(container.remove_field(field)));
        }
    }
}
