//! The chain of authorizers: the first that allows or denies decides.
//!
//! `system:masters` and the cluster's own components come before any configured mode, so no
//! configuration locks them out.

use std::sync::Arc;

use apiserver_cache::Cache;
use apiserver_registry::Registry;
use apiserver_registry::user::User;
use arc_swap::ArcSwap;
use futures::FutureExt;

use super::components::Components;
use super::configuration::{self, Mode};
use super::flags::Config;
use super::node::NodeAuthorizer;
use super::rbac::Rbac;
use super::{Authorizer, Decision, Outcome, Rights, Rule, Verdict};
use crate::request_info::{Attributes, PREFIX, RequestInfo};

/// These paths are open in every mode, because a load balancer has no identity (upstream's
/// `--authorization-always-allow-paths`).
const ALWAYS_ALLOWED_PATHS: [&str; 3] = ["/healthz", "/livez", "/readyz"];

/// The server's chain of authorizers, in which the first that allows or denies a request decides.
pub struct Modes {
    components: Components,
    /// The Node authorizer. Like `rbac`, it is `None` if the registry lacks the kinds that it
    /// reads.
    node: Option<NodeAuthorizer>,
    rbac: Option<Rbac>,
    /// Replaced when the file of `--authorization-config` changes.
    chain: Arc<ArcSwap<Vec<Mode>>>,
}

/// What to do on reaching a webhook.
#[derive(Clone, Copy)]
enum Webhooks {
    Call,
    /// Skip the webhooks, because they were called a moment ago and had no opinion.
    Skip,
    /// The caller cannot wait, so there is no outcome.
    Stop,
}

impl Modes {
    /// Builds the chain from `config`, and starts reloading its configuration file if it has one.
    pub fn configured(config: Config, registry: &Registry, cache: &Arc<Cache>) -> Modes {
        let chain = Arc::new(ArcSwap::from_pointee(config.chain));
        if let Some(source) = config.source {
            let (mut source, chain) = (source, Arc::downgrade(&chain));
            keelson_process::spawn(async move {
                keelson_process::supervised!(
                    "authorization-config",
                    configuration::follow(&mut source, &chain)
                )
                .await
            });
        }
        let (node, rbac) = (
            NodeAuthorizer::new(registry, cache.clone()),
            Rbac::new(registry, cache.clone()),
        );
        Modes {
            components: Components::new(),
            node,
            rbac,
            chain,
        }
    }

    /// Builds the default chain: Node and RBAC.
    pub fn new(registry: &Registry, cache: &Arc<Cache>) -> Modes {
        Modes::configured(Config::default(), registry, cache)
    }

    /// Asks the whole chain. Without a webhook in it, this neither waits nor allocates for a
    /// request that is allowed.
    pub async fn evaluate(&self, user: &User, info: &RequestInfo<'_>) -> Outcome {
        self.evaluate_chain(user, info, Webhooks::Call)
            .await
            .unwrap_or_else(|| Outcome::new(Verdict::NoOpinion, ""))
    }

    /// Evaluates the chain without waiting. Returns `None` if it reaches a webhook.
    pub fn evaluate_locally(&self, user: &User, info: &RequestInfo<'_>) -> Option<Outcome> {
        self.evaluate_chain(user, info, Webhooks::Stop)
            .now_or_never()
            .flatten()
    }

    /// Evaluates a refused request again, for a cache that has caught up since. Webhooks are not
    /// called a second time.
    pub fn reconsider(&self, user: &User, info: &RequestInfo<'_>, rejection: Outcome) -> Outcome {
        let webhooks = if rejection.verdict == Verdict::NoOpinion {
            Webhooks::Skip
        } else {
            Webhooks::Stop
        };
        self.evaluate_chain(user, info, webhooks)
            .now_or_never()
            .flatten()
            .filter(Outcome::is_allowed)
            .unwrap_or(rejection)
    }

    /// Allows what is always allowed, and otherwise asks each mode until one decides. Returns
    /// `None` only for [`Webhooks::Stop`].
    async fn evaluate_chain(
        &self,
        user: &User,
        info: &RequestInfo<'_>,
        webhooks: Webhooks,
    ) -> Option<Outcome> {
        let attributes = info.attributes(user);
        if user.in_group(User::MASTERS)
            || ALWAYS_ALLOWED_PATHS.contains(&info.path)
            // The handlers of Keelson's own endpoints authorize every object that they read.
            || (info.path.starts_with(PREFIX) && user.in_group(User::AUTHENTICATED))
            || self.components.authorize(&attributes).is_allowed()
        {
            return Some(Outcome::new(Verdict::Allow, ""));
        }
        let mut undecided = Vec::new();
        let chain = self.chain.load();
        for mode in chain.iter() {
            let outcome: Outcome = match (mode, &self.node, &self.rbac) {
                (Mode::Node, Some(node), _) => node.authorize(&attributes, info).into(),
                (Mode::Rbac, _, Some(rbac)) => rbac.authorize(&attributes).into(),
                (Mode::Node | Mode::Rbac, ..) => continue,
                (Mode::Abac(policies), ..) => policies.authorize(&attributes).into(),
                // Upstream turns anonymous requests off in this mode.
                (Mode::AlwaysAllow, ..) if user.name == User::ANONYMOUS => continue,
                (Mode::AlwaysAllow, ..) => Outcome::new(Verdict::Allow, ""),
                (Mode::AlwaysDeny, ..) => {
                    Outcome::new(Verdict::NoOpinion, "Everything is forbidden.")
                }
                (Mode::Webhook(webhook), ..) => match webhooks {
                    Webhooks::Call => Box::pin(webhook.authorize(user, info)).await,
                    Webhooks::Skip => continue,
                    Webhooks::Stop => return None,
                },
            };
            if outcome.verdict != Verdict::NoOpinion {
                return Some(outcome);
            }
            if outcome.reason.is_some() || outcome.error.is_some() {
                undecided.push(outcome);
            }
        }
        Some(Outcome::undecided(&undecided))
    }

    /// Returns the rights that the user may grant in a role or binding. As upstream, only rights
    /// from roles count.
    pub fn grantable(&self, user: &User, namespace: &str) -> Rights {
        let mut rights = self
            .rbac
            .as_ref()
            .map(|rbac| rbac.rights(user, namespace))
            .unwrap_or_default();
        rights
            .rules
            .extend(self.components.rights(user, namespace).rules);
        rights
    }
}

impl Authorizer for Modes {
    /// Evaluates the chain without waiting. A request that reaches a webhook is denied.
    fn authorize(&self, attributes: &Attributes<'_>) -> Decision {
        match self.evaluate_locally(attributes.user, &attributes.into()) {
            Some(outcome) => outcome.into(),
            None => {
                Decision::Denied("the authorization webhook cannot be called from here".to_owned())
            }
        }
    }

    fn rights(&self, user: &User, namespace: &str) -> Rights {
        let unresolved = |authorizer: &str| Rights {
            rules: Vec::new(),
            problems: vec![format!(
                "{authorizer} authorizer does not support user rule resolution"
            )],
            is_incomplete: true,
        };
        let mut rights = self.components.rights(user, namespace);
        if user.in_group(User::MASTERS) {
            rights.rules.extend(Rule::everything());
        }
        for mode in self.chain.load().iter() {
            let more = match (mode, &self.rbac) {
                (Mode::Node, _) if user.node().is_some() => unresolved("node"),
                (Mode::Rbac, Some(rbac)) => rbac.rights(user, namespace),
                (Mode::Abac(policies), _) => policies.rights(user, namespace),
                (Mode::Webhook(_), _) => unresolved("webhook"),
                (Mode::AlwaysAllow, _) => Rights {
                    rules: Rule::everything().into(),
                    ..Rights::default()
                },
                (Mode::Node | Mode::Rbac | Mode::AlwaysDeny, _) => continue,
            };
            rights.rules.extend(more.rules);
            rights.problems.extend(more.problems);
            rights.is_incomplete |= more.is_incomplete;
        }
        rights
    }

    fn as_modes(&self) -> Option<&Modes> {
        Some(self)
    }
}
