//! The modes in their order: the first that allows decides.

use std::sync::Arc;

use super::{Attributes, Authorizer, Decision, Rights, Rule, components::Components, node::NodeAuthorizer, rbac::Rbac};
use crate::{cache::Cache, registry::Registry, user::User};

/// What is open to all, whatever the roles say: who looks after a server may have no identity. (Upstream's default of
/// `--authorization-always-allow-paths`.)
const OPEN: [&str; 3] = ["/healthz", "/livez", "/readyz"];

pub struct Modes {
    modes: Vec<Box<dyn Authorizer>>,
}

impl Modes {
    pub(crate) fn configured(_config: super::flags::Config, registry: &Registry, cache: &Arc<Cache>) -> Modes {
        Modes::new(registry, cache)
    }

    pub fn new(registry: &Registry, cache: &Arc<Cache>) -> Modes {
        let mut modes: Vec<Box<dyn Authorizer>> = vec![Box::new(Components::new())];
        if let Some(node) = NodeAuthorizer::new(registry, cache.clone()) {
            modes.push(Box::new(node));
        }
        if let Some(rbac) = Rbac::new(registry, cache.clone()) {
            modes.push(Box::new(rbac));
        }
        Modes { modes }
    }
}

impl Authorizer for Modes {
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision {
        if attributes.user.in_group(User::MASTERS) || OPEN.contains(&attributes.path) {
            return Decision::Allowed;
        }
        let mut reasons = Vec::new();
        for mode in &self.modes {
            match mode.authorize(attributes) {
                Decision::Denied(reason) if reason.is_empty() => {}
                Decision::Denied(reason) => reasons.push(reason),
                allowed => return allowed,
            }
        }
        Decision::Denied(reasons.join("\n"))
    }

    fn rights(&self, user: &User, namespace: &str) -> Rights {
        let mut rights = Rights::default();
        if user.in_group(User::MASTERS) {
            rights.rules.extend(Rule::everything());
        }
        for mode in &self.modes {
            let more = mode.rights(user, namespace);
            rights.rules.extend(more.rules);
            rights.problems.extend(more.problems);
            rights.is_incomplete |= more.is_incomplete;
        }
        rights
    }
}
