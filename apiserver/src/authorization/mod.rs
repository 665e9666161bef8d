//! May they? What is asked, what is answered, and the modes that answer.
//!
//! [`Modes`] asks one after the other, as upstream's `--authorization-mode=Node,RBAC`: the rules of the cluster's own
//! components (`components.rs`), of nodes (`node/`), and roles and bindings (`rbac/`). Whoever is in `system:masters` may do all.
//! Everything is judged in memory, from the watch cache.

mod components;
pub mod coverage;
pub(crate) mod flags;
mod modes;
mod node;
pub mod policy;
mod rbac;
mod rule;
mod system_rules;

use std::sync::Arc;

pub use modes::Modes;
pub use rule::{Rule, quoted};
pub use system_rules::SystemRules;

use crate::user::User;

/// The API group of roles and bindings.
pub const GROUP: &str = "rbac.authorization.k8s.io";

/// What is to be judged.
#[derive(Debug, Clone, Copy)]
pub struct Attributes<'a> {
    pub user: &'a User,
    /// A verb of the API, or an HTTP method in lower case for a path that is no resource.
    pub verb: &'a str,
    pub group: &'a str,
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    /// Set for paths that are no resources, and then the rest is empty.
    pub path: &'a str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Allowed,
    /// With the binding that allows it, in words.
    AllowedBy(Arc<str>),
    /// With a reason for the message, mostly empty.
    Denied(String),
}

impl Decision {
    pub fn is_allowed(&self) -> bool {
        !matches!(self, Decision::Denied(_))
    }
}

/// All that a user may do somewhere.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    pub rules: Vec<Rule>,
    /// Why there may be more, or what went wrong.
    pub problems: Vec<String>,
    pub is_incomplete: bool,
}

/// One authorization mode.
pub trait Authorizer: Send + Sync + 'static {
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision;

    /// What the user may do in the namespace, or with the empty one at the scope of the cluster.
    fn rights(&self, _user: &User, _namespace: &str) -> Rights {
        Rights { is_incomplete: true, ..Rights::default() }
    }
}

/// Why, in upstream's words: `User "x" cannot list resource "pods" in API group "" in the namespace "default"`.
pub fn denial(attributes: &Attributes<'_>, reason: &str) -> String {
    let user = &attributes.user.name;
    let mut text = if attributes.path.is_empty() {
        let resource = match attributes.subresource {
            "" => attributes.resource.to_owned(),
            subresource => format!("{}/{subresource}", attributes.resource),
        };
        let scope = match attributes.namespace {
            "" => "at the cluster scope".to_owned(),
            namespace => format!("in the namespace {namespace:?}"),
        };
        format!(
            "User {user:?} cannot {} resource {resource:?} in API group {:?} {scope}",
            attributes.verb, attributes.group
        )
    } else {
        format!("User {user:?} cannot {} path {:?}", attributes.verb, attributes.path)
    };
    if !reason.is_empty() {
        text.push_str(": ");
        text.push_str(reason);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_read_as_upstreams() {
        let bob = User::new("bob", &[]);
        let mut attributes = Attributes {
            user: &bob,
            verb: "list",
            group: "",
            resource: "pods",
            subresource: "",
            namespace: "default",
            name: "",
            path: "",
        };
        let text = r#"User "bob" cannot list resource "pods" in API group "" in the namespace "default""#;
        assert_eq!(denial(&attributes, ""), text);
        attributes.namespace = "";
        attributes.subresource = "status";
        let text = r#"User "bob" cannot list resource "pods/status" in API group "" at the cluster scope"#;
        assert_eq!(denial(&attributes, ""), text);
        attributes.path = "/metrics";
        assert_eq!(denial(&attributes, ""), r#"User "bob" cannot list path "/metrics""#);
    }
}
