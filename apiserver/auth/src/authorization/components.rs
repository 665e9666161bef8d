//! The rights of the cluster's own components, which nobody can take from them by a change of
//! roles, and which they have before there are any.

use std::collections::HashMap;

use apiserver_registry::user::User;

use super::{Authorizer, Decision, Rights, Rule, policy};
use crate::request_info::Attributes;

/// Authorizes the scheduler and the controller manager by their built-in rules, which it holds by
/// user name.
pub(super) struct Components(HashMap<&'static str, Vec<Rule>>);

impl Components {
    pub fn new() -> Components {
        let roles = policy::cluster_roles().filter(|role| policy::COMPONENTS.contains(&role.name));
        // A component's role has the same name as its user.
        Components(
            roles
                .map(|role| (role.name, with_discovery(role.rules())))
                .collect(),
        )
    }
}

/// Appends the rules of `system:discovery`. Other users get them through a ClusterRoleBinding,
/// which needs the RBAC mode.
pub(super) fn with_discovery(mut rules: Vec<Rule>) -> Vec<Rule> {
    rules.extend(
        policy::cluster_roles()
            .filter(|role| role.name == "system:discovery")
            .flat_map(|role| role.rules()),
    );
    rules
}

impl Authorizer for Components {
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision {
        let rules = self.0.get(attributes.user.name.as_str());
        match rules.is_some_and(|rules| rules.iter().any(|rule| rule.allows(attributes))) {
            true => Decision::Allowed,
            false => Decision::Denied(String::new()),
        }
    }

    fn rights(&self, user: &User, _namespace: &str) -> Rights {
        Rights {
            rules: self.0.get(user.name.as_str()).cloned().unwrap_or_default(),
            ..Rights::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_have_their_rights_and_no_more() {
        let components = Components::new();
        let controllers = User::new("system:kube-controller-manager", &[User::AUTHENTICATED]);
        let scheduler = User::new("system:kube-scheduler", &[User::AUTHENTICATED]);
        let bob = User::new("bob", &[User::AUTHENTICATED]);
        let table = [
            (&controllers, "delete", "", "secrets", "", true),
            (&scheduler, "create", "", "pods", "binding", true),
            (&scheduler, "patch", "", "pods", "status", true),
            (&scheduler, "watch", "storage.k8s.io", "csinodes", "", true),
            (&scheduler, "list", "", "secrets", "", false),
            (&bob, "list", "", "pods", "", false),
        ];
        for (user, verb, group, resource, subresource, expected) in table {
            let attributes = Attributes {
                user,
                verb,
                group,
                resource,
                subresource,
                namespace: "default",
                name: "",
                path: "",
            };
            let decision = components.authorize(&attributes);
            assert_eq!(
                decision == Decision::Allowed,
                expected,
                "{} {verb} {resource}",
                user.name
            );
        }
    }
}
