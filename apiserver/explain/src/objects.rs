//! Small readings of objects that `why` and `plan` share.

use std::fmt::{self, Display};

use jiff::Timestamp;
use keelson_objects::{meta, time};
use keelson_process::terminal::quoted;
use serde::Serialize;
use serde_json::Value;

use crate::cache::Entry;
pub use crate::conditions::{condition, condition_if, is_ready};
use crate::fields::Fields;

/// Group and resource.
pub type Resource<'a> = (&'a str, &'a str);

/// Of the nodes that are servers.
pub const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";

pub const PODS: Resource = ("", "pods");
pub const NODES: Resource = ("", "nodes");
pub const NAMESPACES: Resource = ("", "namespaces");
pub const EVENTS: Resource = ("", "events");
pub const SERVICES: Resource = ("", "services");
pub const CONFIG_MAPS: Resource = ("", "configmaps");
pub const SECRETS: Resource = ("", "secrets");
pub const CLAIMS: Resource = ("", "persistentvolumeclaims");
pub const VOLUMES: Resource = ("", "persistentvolumes");
pub const DEPLOYMENTS: Resource = ("apps", "deployments");
pub const REPLICA_SETS: Resource = ("apps", "replicasets");
pub const STATEFUL_SETS: Resource = ("apps", "statefulsets");
pub const DAEMON_SETS: Resource = ("apps", "daemonsets");
pub const JOBS: Resource = ("batch", "jobs");
pub const BUDGETS: Resource = ("policy", "poddisruptionbudgets");

/// An object by name. It shows as kubectl takes it, `deployment/web`, and in quotes where a shell would act on the name: a Role's
/// name, or what an owner reference says, can be any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Ref {
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
}

impl Ref {
    pub fn new(kind: &str, namespace: &str, name: &str) -> Ref {
        Ref { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }

    pub fn of(object: &Value) -> Ref {
        Ref::new(meta::kind(object), meta::namespace(object), meta::name(object))
    }

    /// As the arguments of a command, with its namespace.
    pub fn arguments(&self) -> String {
        if self.namespace.is_empty() { self.to_string() } else { format!("-n {} {self}", quoted(&self.namespace)) }
    }
}

impl Display for Ref {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A plan ends the name of a pod that does not exist yet with a star, which no stored pod's name has.
        let name = self.name.strip_suffix('*').filter(|_| self.kind == "Pod");
        let word = quoted(format_args!("{}/{}", self.kind.to_ascii_lowercase(), name.unwrap_or(&self.name)));
        write!(formatter, "{word}{}", if name.is_some() { "*" } else { "" })
    }
}

/// The group and the kind: a custom kind may have the name of a built-in one.
pub fn group_and_kind(object: &Value) -> (&str, &str) {
    (meta::split_api_version(meta::api_version(object)).0, meta::kind(object))
}

pub fn phase(object: &Value) -> &str {
    object.sub("status").text("phase")
}

pub fn has_ended(pod: &Value) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

pub fn is_leaving(object: &Value) -> bool {
    meta::deletion_timestamp(object).is_some()
}

/// Whether the Service sends connections to the pod.
pub fn serves(service: &Value, pod: &Value) -> bool {
    let counts_as_ready = is_ready(pod) || service.sub("spec").flag("publishNotReadyAddresses") == Some(true);
    counts_as_ready && !is_leaving(pod) && !has_ended(pod) && pod.sub("status").present("podIP")
}

pub fn node_of(pod: &Value) -> &str {
    pod.sub("spec").text("nodeName")
}

/// Zero where the status leaves it out.
pub fn count(object: &Value, field: &str) -> i64 {
    object.sub("status").int(field).unwrap_or(0)
}

/// Init containers first.
pub fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    pod.sub("spec").items("initContainers").iter().chain(pod.sub("spec").items("containers"))
}

pub fn declared_ports<'a>(pod: &'a Value, protocol: &'a str) -> impl Iterator<Item = &'a Value> {
    containers(pod).flat_map(|container| container.items("ports")).filter(move |port| port.text("protocol") == protocol)
}

/// The pod's port of this name.
pub fn named_port(pod: &Value, protocol: &str, name: &str) -> Option<i64> {
    declared_ports(pod, protocol).find(|port| port.text("name") == name)?.int("containerPort")
}

/// Those that people have given a pod, and not its controller or its node.
pub fn given_labels<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> impl Iterator<Item = (&'a str, &'a str)> {
    const ENDS: [&str; 7] =
        ["-hash", "template-generation", "controller-uid", "job-name", "completion-index", "/pod-name", "/pod-index"];
    labels.filter(|(key, _)| !ENDS.iter().any(|end| key.ends_with(end)) && !key.starts_with("topology.kubernetes.io/"))
}

pub fn labels_of(pod: &Value) -> String {
    listed(given_labels(pod.sub("metadata").entries("labels")).map(|(key, value)| format!("{key}={value}")))
}

/// When somebody last wrote anything but its status.
pub fn last_written(object: &Value) -> &str {
    let managers = object.sub("metadata").items("managedFields").iter().filter(|it| it.text("subresource") != "status");
    managers.map(|manager| manager.text("time")).fold(meta::creation_timestamp(object), Ord::max)
}

/// The names of the PersistentVolumeClaims behind a pod's volumes.
pub fn claims_of(pod: &Value) -> Vec<String> {
    let name = |volume: &Value| match volume.sub("persistentVolumeClaim").text("claimName") {
        "" => volume.present("ephemeral").then(|| format!("{}-{}", meta::name(pod), volume.text("name"))),
        name => Some(name.to_owned()),
    };
    pod.sub("spec").items("volumes").iter().filter_map(name).collect()
}

/// Whether the text is anywhere in the object's JSON. It spares parsing most of a large cluster's objects.
pub fn mentions(entry: &Entry, text: &str) -> bool {
    memchr::memmem::find(&entry.to_json(), text.as_bytes()).is_some()
}

/// Seconds since a time of the API; zero for none, and negative for one that is to come.
pub fn seconds_since(then: &str, now: Timestamp) -> i64 {
    time::parse(then).map_or(0, |then| now.duration_since(then).as_secs())
}

pub fn duration(seconds: i64) -> String {
    match seconds.max(0) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// `1 pod`, `2 pods`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The first few, and how many more there are.
pub fn listed(items: impl IntoIterator<Item = impl Display>) -> String {
    const SHOWN: usize = 5;
    let mut items = items.into_iter();
    let shown = items.by_ref().take(SHOWN).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Whether `wanted` may be a typo of `name`.
pub fn is_near(wanted: &str, name: &str) -> bool {
    strsim::damerau_levenshtein(wanted, name) <= (wanted.len() / 4).clamp(1, 3)
}

/// What stands between two marks of a recorded message. An empty `end` is the message's own.
pub fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let rest = text.split_once(start)?.1;
    if end.is_empty() { Some(rest) } else { rest.split_once(end).map(|(found, _)| found) }
}
