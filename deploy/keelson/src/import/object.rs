//! An object of the old cluster, and the few ways in which the planners read one.

use keelson_objects::meta;
use serde::Serialize;
use serde_json::Value;

/// As JSON, it is a line of the API server's `--import`.
#[derive(Clone, Debug, Serialize)]
pub struct Object {
    /// The plural name, without the group.
    pub resource: String,
    #[serde(rename = "object")]
    pub value: Value,
}

impl Object {
    /// Whether it is of a resource such as `pods` or `deployments.apps`.
    pub fn is(&self, qualified: &str) -> bool {
        let (group, _) = meta::split_api_version(meta::api_version(&self.value));
        qualified.split_once('.').unwrap_or((qualified, "")) == (self.resource.as_str(), group)
    }

    pub fn name(&self) -> &str {
        meta::name(&self.value)
    }

    /// Returns the kind, namespace and name, as the report shows them.
    pub fn title(&self) -> String {
        format!("{} {}", meta::kind(&self.value), meta::key(&self.value))
    }
}

/// Returns the values of all objects of one resource.
pub fn all<'a>(objects: &'a [Object], qualified: &'a str) -> impl Iterator<Item = &'a Value> {
    objects
        .iter()
        .filter(move |object| object.is(qualified))
        .map(|object| &object.value)
}

/// Returns the object of a resource with this `NAMESPACE/NAME`, or this name if it has no
/// namespace.
pub fn find<'a>(objects: &'a [Object], qualified: &'a str, key: &str) -> Option<&'a Value> {
    all(objects, qualified).find(|object| meta::key(object) == key)
}

/// Returns the string at a JSON pointer, or an empty one.
pub fn text<'a>(value: &'a Value, pointer: &str) -> &'a str {
    value
        .pointer(pointer)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Returns the items of the list at a JSON pointer, or none.
pub fn items<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    value
        .pointer(pointer)
        .and_then(Value::as_array)
        .map_or(&[], Vec::as_slice)
}

/// Returns a Node's internal addresses.
pub fn addresses(node: &Value) -> Vec<&str> {
    let internal = items(node, "/status/addresses")
        .iter()
        .filter(|address| address["type"] == "InternalIP");
    internal.map(|address| text(address, "/address")).collect()
}

/// The names of kubeadm's static pods, of their containers and of their Leases.
pub const CONTROL_PLANE: [&str; 4] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];

/// Returns true if a static pod is a part of kubeadm's control plane.
pub fn is_control_plane(pod: &Value) -> bool {
    CONTROL_PLANE.contains(&meta::label(pod, "component").unwrap_or_default())
}

/// Returns true if a pod or a Node has the condition Ready.
pub fn is_ready(object: &Value) -> bool {
    let mut conditions = items(object, "/status/conditions").iter();
    conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
}

pub fn is_server(node: &Value) -> bool {
    meta::label(node, "node-role.kubernetes.io/control-plane").is_some()
}
