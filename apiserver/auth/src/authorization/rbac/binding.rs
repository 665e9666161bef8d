//! A RoleBinding or ClusterRoleBinding as the authorizer needs it.

use std::sync::Arc;

use apiserver_registry::user::User;
use apiserver_validation::fields::Fields;
use serde_json::Value;

/// A parsed RoleBinding or ClusterRoleBinding.
#[derive(Debug)]
pub(super) struct Binding {
    /// The binding's namespace, which is empty for a ClusterRoleBinding.
    pub namespace: String,
    pub role: Reference,
    /// The subjects, each with the reason that an access review gives when this binding allows it.
    pub subjects: Vec<(Subject, Arc<str>)>,
}

/// The role that is bound.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reference {
    Cluster(String),
    /// A Role in the binding's namespace.
    Own(String),
}

/// A user or group in a binding. A ServiceAccount is the user
/// `system:serviceaccount:NAMESPACE:NAME`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Subject {
    User(String),
    Group(String),
}

impl Binding {
    pub fn of(object: &Value) -> Binding {
        let metadata = object.sub("metadata");
        let namespace = metadata.text("namespace");
        let role = object.sub("roleRef");
        let (kind, name) = (role.text("kind"), role.text("name"));
        let title = match namespace {
            "" => format!("ClusterRoleBinding {:?}", metadata.text("name")),
            namespace => format!(
                "RoleBinding {:?}",
                format!("{}/{namespace}", metadata.text("name"))
            ),
        };
        let reason = |subject: &Value| {
            let shown = match subject.text("kind") {
                "ServiceAccount" => format!(
                    "{}/{}",
                    subject.text("name"),
                    account_namespace(subject, namespace)
                ),
                _ => subject.text("name").to_owned(),
            };
            format!(
                "RBAC: allowed by {title} of {kind} {name:?} to {} {shown:?}",
                subject.text("kind")
            )
        };
        let subjects = object.items("subjects").iter();
        let subjects = subjects.filter_map(|subject| {
            Some((Subject::of(subject, namespace)?, Arc::from(reason(subject))))
        });
        Binding {
            namespace: namespace.to_owned(),
            role: if kind == "ClusterRole" {
                Reference::Cluster(name.to_owned())
            } else {
                Reference::Own(name.to_owned())
            },
            subjects: subjects.collect(),
        }
    }
}

/// Returns the namespace of a ServiceAccount subject, which defaults to the binding's.
fn account_namespace<'a>(subject: &'a Value, binding_namespace: &'a str) -> &'a str {
    match subject.text("namespace") {
        "" => binding_namespace,
        own => own,
    }
}

impl Subject {
    /// Parses a binding's subject. Returns `None` for an unknown kind, or a ServiceAccount without
    /// any namespace.
    fn of(subject: &Value, binding_namespace: &str) -> Option<Subject> {
        let name = subject.text("name");
        match subject.text("kind") {
            "User" => Some(Subject::User(name.to_owned())),
            "Group" => Some(Subject::Group(name.to_owned())),
            "ServiceAccount" => {
                let namespace = account_namespace(subject, binding_namespace);
                (!namespace.is_empty())
                    .then(|| Subject::User(format!("{}{namespace}:{name}", User::SERVICE_ACCOUNT)))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reasons_read_as_upstreams() {
        let binding = Binding::of(&json!({
            "metadata": { "name": "readers", "namespace": "a" },
            "roleRef": { "kind": "ClusterRole", "name": "view" },
            "subjects": [{ "kind": "ServiceAccount", "name": "robot" }, { "kind": "Group", "name": "dev" }],
        }));
        assert_eq!(
            binding.subjects[0].0,
            Subject::User("system:serviceaccount:a:robot".to_owned())
        );
        let reasons: Vec<&str> = binding
            .subjects
            .iter()
            .map(|(_, reason)| &**reason)
            .collect();
        let expected = [
            r#"RBAC: allowed by RoleBinding "readers/a" of ClusterRole "view" to ServiceAccount "robot/a""#,
            r#"RBAC: allowed by RoleBinding "readers/a" of ClusterRole "view" to Group "dev""#,
        ];
        assert_eq!(reasons, expected);
    }
}
