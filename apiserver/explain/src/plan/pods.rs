//! What a pod needs beside a node.

use keelson_objects::meta;
use serde_json::{Value, json};

use crate::fields::{Fields, FieldsMut};
use crate::objects::{CONFIG_MAPS, Ref, Resource, SECRETS, containers, group_and_kind};

/// One use of a ConfigMap or a Secret.
pub struct Use<'a> {
    pub resource: Resource<'static>,
    pub object: Ref,
    /// Those that it names. Without any, it takes all that there are.
    pub keys: Vec<&'a str>,
    pub is_optional: bool,
}

impl Use<'_> {
    /// The first key that it needs and that this ConfigMap or Secret lacks.
    pub fn missing_key(&self, object: &Value) -> Option<&str> {
        // A controller fills in a token's keys.
        if self.is_optional || object.text("type") == "kubernetes.io/service-account-token" {
            return None;
        }
        self.keys.iter().copied().find(|key| !object.sub("data").present(key) && !object.sub("binaryData").present(key))
    }
}

/// Of a pod, or of a pod template in this namespace.
pub fn uses<'a>(pod: &'a Value, namespace: &str) -> Vec<Use<'a>> {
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
                if ["", "kube-root-ca.crt"].contains(&name) {
                    continue;
                }
                let keys = source.items("items").iter().chain([source]).map(|it| it.text("key"));
                found.push(Use {
                    resource,
                    object: Ref::new(kind, namespace, name),
                    keys: keys.filter(|key| !key.is_empty()).collect(),
                    is_optional: source.flag("optional") == Some(true),
                });
            }
        }
    }
    found
}

/// Whether a pod like this one can be created and started only while the object exists.
pub fn needs(pod: &Value, object: &Value) -> bool {
    let (this, spec) = (Ref::of(object), pod.sub("spec"));
    match group_and_kind(object) {
        ("", "ConfigMap" | "Secret") => {
            uses(pod, meta::namespace(pod)).iter().any(|it| !it.is_optional && it.object == this)
        }
        ("", "ServiceAccount") => this.name != "default" && spec.text("serviceAccountName") == this.name,
        ("scheduling.k8s.io", "PriorityClass") => {
            spec.text("priorityClassName") == this.name && object.flag("globalDefault") != Some(true)
        }
        ("node.k8s.io", "RuntimeClass") => spec.text("runtimeClassName") == this.name,
        _ => false,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_way_to_name_a_key_is_seen() {
        let items = |key: &str| json!([{ "key": "there", "path": "a" }, { "key": key, "path": "b" }]);
        let variable = |key: &str, optional: bool| json!({ "valueFrom": { "secretKeyRef": { "name": "x", "key": key, "optional": optional } } });
        let pod = json!({ "spec": {
            "volumes": [
                { "secret": { "secretName": "x", "items": items("mounted") } },
                { "projected": { "sources": [{ "configMap": { "name": "x", "items": items("projected") } }] } },
            ],
            "initContainers": [{ "env": [variable("variable", false), variable("optional", true), variable("binary", false)] }],
            "containers": [{ "envFrom": [{ "configMapRef": { "name": "x" } }] }],
        } });
        let (uses, object) = (uses(&pod, "a"), json!({ "data": { "there": "" }, "binaryData": { "binary": "" } }));
        let missing: Vec<_> = uses.iter().filter_map(|it| it.missing_key(&object)).collect();
        assert_eq!(missing, ["mounted", "projected", "variable"]);
    }
}
