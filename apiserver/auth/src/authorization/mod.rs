//! Authorization: what is asked, what is decided, and the modes that decide.
//!
//! [`Modes`] is the chain that `--authorization-mode` or `--authorization-config` describes: Node
//! (`node/`), RBAC (`rbac/`), ABAC (`abac.rs`) and webhooks (`webhook/`), after `system:masters`
//! and the cluster's own components (`components.rs`). All but webhooks decide in memory. Code in
//! this crate asks through `Cluster::evaluate`, which can wait for a webhook.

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
mod webhook;

use std::sync::Arc;

use apiserver_registry::user::User;
use keelson_objects::status::{GroupResource, StatusError};
pub use modes::Modes;
pub use outcome::{Outcome, Verdict, aggregate};
pub use rule::{Rule, quoted};

use crate::request_info::{Attributes, RequestInfo};

/// The API group of roles and bindings.
pub const GROUP: &str = "rbac.authorization.k8s.io";

/// Whether an authorizer allows a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Allowed,
    /// The request is allowed, and the text says by which binding.
    AllowedBy(Arc<str>),
    /// The request is not allowed. The text, often empty, is added to the error message.
    Denied(String),
}

impl Decision {
    pub fn is_allowed(&self) -> bool {
        !matches!(self, Decision::Denied(_))
    }
}

/// The rules that apply to a user in one namespace or across the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rights {
    pub rules: Vec<Rule>,
    /// Explains why the list may be incomplete, for instance because a bound role is missing.
    pub problems: Vec<String>,
    pub is_incomplete: bool,
}

/// One authorization mode.
pub trait Authorizer: Send + Sync + 'static {
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision;

    /// Lists what the user may do in `namespace`, or across the cluster if that is empty.
    fn rights(&self, _user: &User, _namespace: &str) -> Rights {
        Rights {
            is_incomplete: true,
            ..Rights::default()
        }
    }

    /// Downcasts to the server's own chain, which is evaluated asynchronously so that webhooks can
    /// take part.
    fn as_modes(&self) -> Option<&Modes> {
        None
    }
}

/// Authorizes a request with any authorizer. If that is the server's own chain, its webhooks are
/// called too.
pub async fn evaluate(authorizer: &dyn Authorizer, user: &User, info: &RequestInfo<'_>) -> Outcome {
    match authorizer.as_modes() {
        Some(modes) => modes.evaluate(user, info).await,
        None => authorizer.authorize(&info.attributes(user)).into(),
    }
}

/// Builds the 403 Forbidden error for a request that is not authorized.
pub fn forbidden(attributes: &Attributes<'_>, reason: &str) -> StatusError {
    let resource = GroupResource::new(attributes.group, attributes.resource);
    StatusError::forbidden(&resource, attributes.name, denial(attributes, reason))
}

/// Formats a denial as upstream does: `User "x" cannot list resource "pods" in API group "" in the
/// namespace "default"`.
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
        format!(
            "User {user:?} cannot {} path {:?}",
            attributes.verb, attributes.path
        )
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
        let text =
            r#"User "bob" cannot list resource "pods" in API group "" in the namespace "default""#;
        assert_eq!(denial(&attributes, ""), text);
        attributes.namespace = "";
        attributes.subresource = "status";
        let text =
            r#"User "bob" cannot list resource "pods/status" in API group "" at the cluster scope"#;
        assert_eq!(denial(&attributes, ""), text);
        attributes.path = "/metrics";
        assert_eq!(
            denial(&attributes, ""),
            r#"User "bob" cannot list path "/metrics""#
        );
    }
}
