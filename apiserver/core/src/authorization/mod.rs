//! Authorization: what is asked, what is decided, and the modes that decide.
//!
//! [`Modes`] is the chain that `--authorization-mode` or `--authorization-config` describes: Node (`node/`), RBAC (`rbac/`), ABAC
//! (`abac.rs`) and webhooks (`webhook/`), after `system:masters` and the cluster's own components (`components.rs`). All but
//! webhooks decide in memory. Code in this crate asks through `Cluster::evaluate`, which can wait for a webhook.

mod abac;
mod components;
mod configuration;
pub mod coverage;
pub mod flags;
pub mod impersonation;
mod modes;
mod node;
mod outcome;
pub mod policy;
mod rbac;
mod rule;
mod system_rules;
mod webhook;

use std::sync::Arc;

use keelson_objects::status::{GroupResource, StatusError};

pub use modes::Modes;
pub use outcome::{Outcome, Verdict, aggregate};
pub use rule::{Rule, quoted};
pub use system_rules::SystemRules;

use crate::{request_info::RequestInfo, user::User};

/// The API group of roles and bindings.
pub const GROUP: &str = "rbac.authorization.k8s.io";

/// What is to be authorized.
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

    /// The server's own chain, if this is it. The server asks it asynchronously, so that webhooks can take part.
    fn as_modes(&self) -> Option<&Modes> {
        None
    }
}

/// Asks any authorizer, and waits for webhooks where it is the server's own chain.
pub async fn evaluate(authorizer: &dyn Authorizer, user: &User, info: &RequestInfo<'_>) -> Outcome {
    match authorizer.as_modes() {
        Some(modes) => modes.evaluate(user, info).await,
        None => authorizer.authorize(&info.attributes(user)).into(),
    }
}

pub fn forbidden(attributes: &Attributes<'_>, reason: &str) -> StatusError {
    let resource = GroupResource::new(attributes.group, attributes.resource);
    StatusError::forbidden(&resource, attributes.name, denial(attributes, reason))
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
