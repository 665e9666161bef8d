//! Small readings of objects that `why` and `plan` share.

use std::cell::RefCell;
use std::fmt::{self, Display};

use apiserver_cache::Entry;
pub use apiserver_validation::conditions::{condition_if, is_ready};
use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_process::terminal::quoted;
use memchr::memmem::Finder;
use serde::Serialize;
use serde_json::Value;

/// Group and resource.
pub type Resource<'a> = (&'a str, &'a str);

/// The label that marks a node as a server.
pub const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// The annotation that numbers a Deployment's ReplicaSets.
pub const REVISION: &str = "deployment.kubernetes.io/revision";
pub const GATEWAY_API: &str = "gateway.networking.k8s.io";
pub const RBAC: &str = "rbac.authorization.k8s.io";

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
pub const POLICIES: Resource = ("networking.k8s.io", "networkpolicies");
pub const QUOTAS: Resource = ("", "resourcequotas");
pub const ACCOUNTS: Resource = ("", "serviceaccounts");
pub const WEBHOOKS: [Resource; 2] = [
    (
        "admissionregistration.k8s.io",
        "mutatingwebhookconfigurations",
    ),
    (
        "admissionregistration.k8s.io",
        "validatingwebhookconfigurations",
    ),
];

/// An object by name. It shows as kubectl takes it, `deployment/web`, and in quotes where a shell
/// would act on the name: a Role's name, or what an owner reference says, can be any text. The
/// alternate form adds the flag for its namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Ref {
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
}

impl Ref {
    pub fn new(kind: &str, namespace: &str, name: &str) -> Ref {
        Ref {
            kind: kind.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    pub fn of(object: &Value) -> Ref {
        Ref::new(
            meta::kind(object),
            meta::namespace(object),
            meta::name(object),
        )
    }
}

impl Display for Ref {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if formatter.alternate() && !self.namespace.is_empty() {
            write!(formatter, "-n {} ", quoted(&self.namespace))?;
        }
        // A plan ends the name of a pod that does not exist yet with a star, which no stored pod's
        // name has.
        let name = self.name.strip_suffix('*').filter(|_| self.kind == "Pod");
        let word = quoted(format_args!(
            "{}/{}",
            self.kind.to_ascii_lowercase(),
            name.unwrap_or(&self.name)
        ));
        write!(formatter, "{word}{}", if name.is_some() { "*" } else { "" })
    }
}

/// The group and the kind: a custom kind may have the name of a built-in one.
pub fn group_and_kind(object: &Value) -> (&str, &str) {
    (
        meta::split_api_version(meta::api_version(object)).0,
        meta::kind(object),
    )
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

pub fn node_of(pod: &Value) -> &str {
    pod.sub("spec").text("nodeName")
}

/// Whether the text is anywhere in the object's JSON. It spares parsing most of a large cluster's
/// objects.
pub fn mentions(entry: &Entry, text: &str) -> bool {
    // Callers search many objects for one text, and making a finder takes longer than a search.
    thread_local!(static LAST: RefCell<Finder<'static>> = RefCell::new(Finder::new("")));
    LAST.with_borrow_mut(|finder| {
        if finder.needle() != text.as_bytes() {
            *finder = Finder::new(text).into_owned();
        }
        finder.find(&entry.to_json()).is_some()
    })
}

/// Returns the strings that follow `key` in JSON, without parsing it. The key ends with the value's
/// opening quote.
pub fn values_after<'a>(json: &'a [u8], key: &'a str) -> impl Iterator<Item = &'a str> {
    let starts = memchr::memmem::find_iter(json, key).map(move |at| &json[at + key.len()..]);
    starts.filter_map(|rest| str::from_utf8(&rest[..memchr::memchr(b'"', rest)?]).ok())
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
    let shown = items
        .by_ref()
        .take(SHOWN)
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(", ");
    match items.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Whether `wanted` may be a typo of `name`.
pub fn is_near(wanted: &str, name: &str) -> bool {
    strsim::damerau_levenshtein(wanted, name) <= (wanted.len() / 4).clamp(1, 3)
}
