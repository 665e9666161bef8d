//! What a pod needs beside a node.

use keelson_objects::meta;
use serde_json::{Value, json};

use crate::fields::{Fields, FieldsMut};
use crate::objects::{CONFIG_MAPS, Ref, Resource, SECRETS, containers};

/// The ConfigMaps and Secrets without which it cannot start.
pub fn required(pod: &Value) -> Vec<(Resource<'static>, Ref)> {
    let volumes = pod.sub("spec").items("volumes");
    let projected = volumes.iter().flat_map(|volume| volume.sub("projected").items("sources"));
    let whole = containers(pod).flat_map(|container| container.items("envFrom"));
    let single = containers(pod).flat_map(|container| container.items("env")).map(|variable| variable.sub("valueFrom"));
    let mut found = Vec::new();
    for holder in volumes.iter().chain(projected).chain(whole).chain(single) {
        for (resource, kind, field) in [(CONFIG_MAPS, "ConfigMap", "configMap"), (SECRETS, "Secret", "secret")] {
            for source in ["", "Ref", "KeyRef"].map(|suffix| holder.sub(&format!("{field}{suffix}"))) {
                let name =
                    Some(source.text("secretName")).filter(|name| !name.is_empty()).unwrap_or(source.text("name"));
                // Every namespace gets the CA's.
                if !["", "kube-root-ca.crt"].contains(&name) && source.flag("optional") != Some(true) {
                    found.push((resource, Ref::new(kind, meta::namespace(pod), name)));
                }
            }
        }
    }
    found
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
