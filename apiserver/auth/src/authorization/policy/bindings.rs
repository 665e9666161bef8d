//! The default bindings: which users, groups and service accounts have each default role.

use apiserver_registry::user::User;
use serde_json::{Value, json};

use super::metadata;
use crate::authorization::GROUP;

/// A user, group or service account in a default binding.
pub enum Subject {
    User(&'static str),
    Group(&'static str),
    /// A ServiceAccount in `kube-system`.
    ServiceAccount(&'static str),
}

/// A default ClusterRoleBinding.
pub struct ClusterBinding {
    pub name: &'static str,
    pub role: &'static str,
    pub subjects: &'static [Subject],
}

/// Defines a binding that has the same name as its role.
const fn bind(role: &'static str, subjects: &'static [Subject]) -> ClusterBinding {
    ClusterBinding {
        name: role,
        role,
        subjects,
    }
}

pub const CLUSTER_ROLE_BINDINGS: &[ClusterBinding] = &[
    bind("cluster-admin", &[Subject::Group(User::MASTERS)]),
    bind("system:basic-user", &[Subject::Group(User::AUTHENTICATED)]),
    bind(
        "system:cluster-trust-bundle-discovery",
        &[Subject::Group("system:serviceaccounts")],
    ),
    bind("system:discovery", &[Subject::Group(User::AUTHENTICATED)]),
    bind(
        "system:kube-controller-manager",
        &[Subject::User("system:kube-controller-manager")],
    ),
    bind("system:kube-dns", &[Subject::ServiceAccount("kube-dns")]),
    bind(
        "system:kube-scheduler",
        &[Subject::User("system:kube-scheduler")],
    ),
    bind("system:monitoring", &[Subject::Group("system:monitoring")]),
    bind("system:node", &[]),
    bind("system:node-proxier", &[Subject::User("system:kube-proxy")]),
    bind(
        "system:public-info-viewer",
        &[
            Subject::Group(User::AUTHENTICATED),
            Subject::Group(User::UNAUTHENTICATED),
        ],
    ),
    bind(
        "system:service-account-issuer-discovery",
        &[Subject::Group("system:serviceaccounts")],
    ),
    bind(
        "system:volume-scheduler",
        &[Subject::User("system:kube-scheduler")],
    ),
];

impl ClusterBinding {
    /// The ClusterRoleBinding as an object.
    pub fn object(&self) -> Value {
        binding(self.name, "ClusterRole", self.role, self.subjects)
    }
}

/// Builds the JSON of a default binding. `kind` is that of the role: `Role` or `ClusterRole`.
pub(super) fn binding(name: &str, kind: &str, role: &str, subjects: &[Subject]) -> Value {
    json!({
        "metadata": metadata(name),
        "roleRef": { "apiGroup": GROUP, "kind": kind, "name": role },
        "subjects": subjects.iter().map(Subject::object).collect::<Vec<_>>(),
    })
}

impl Subject {
    fn object(&self) -> Value {
        let named =
            |kind: &str, name: &str| json!({ "kind": kind, "apiGroup": GROUP, "name": name });
        match self {
            Subject::User(name) => named("User", name),
            Subject::Group(name) => named("Group", name),
            Subject::ServiceAccount(name) => {
                json!({ "kind": "ServiceAccount", "name": name, "namespace": "kube-system" })
            }
        }
    }
}
