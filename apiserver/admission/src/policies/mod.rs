//! What validating and mutating admission policies have in common: how they are read, and which
//! apply to a request.

mod parameters;
mod policy;

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_cache::{Derived, Entry};
use apiserver_cluster::Cluster;
use apiserver_pipeline::Attributes;
use apiserver_registry::Kind;
use keelson_objects::status::StatusError;
pub use policy::{Binding, Policy, Rules};
use serde_json::Value;

use crate::assumed;

const GROUP: &str = "admissionregistration.k8s.io";

/// All policies of one kind, compiled once for each state of them.
pub struct Policies<R> {
    policies: Derived<Vec<Arc<Policy<R>>>>,
    bindings: Derived<HashMap<String, Vec<Arc<Binding>>>>,
}

impl<R> Default for Policies<R> {
    fn default() -> Self {
        Policies {
            policies: Derived::default(),
            bindings: Derived::default(),
        }
    }
}

/// A policy that applies to a request through a binding.
pub struct Invocation<R> {
    pub policy: Arc<Policy<R>>,
    pub binding: Arc<Binding>,
    /// As which the object is shown.
    pub kind: Arc<Kind>,
    /// The policy is evaluated once for each.
    pub parameters: Vec<parameters::Parameter>,
}

/// The validations of a policy that a request fails, or why the policy cannot be evaluated.
pub struct Objection {
    pub policy: String,
    pub binding: Option<String>,
    pub message: String,
}

impl<R: Rules> Policies<R> {
    pub fn are_none(cluster: &Cluster) -> bool {
        let is_empty = |resource| {
            cluster
                .snapshot(GROUP, resource)
                .is_none_or(|snapshot| snapshot.is_empty())
                && !assumed::has_any(GROUP, resource)
        };
        is_empty(R::POLICIES) || is_empty(R::BINDINGS)
    }

    /// Returns the invocations of the policies that match the request, sorted by policy name. A
    /// misconfigured policy that fails closed yields an [`Objection`].
    pub async fn concerned(
        &self,
        attributes: &Attributes<'_>,
    ) -> Vec<Result<Invocation<R>, Objection>> {
        let cluster = attributes.cluster;
        let policies = derive(&self.policies, cluster, R::POLICIES, |policies| {
            values(policies)
                .map(|it| Arc::new(Policy::new(&it)))
                .collect()
        });
        let bindings = derive(&self.bindings, cluster, R::BINDINGS, |bindings| {
            let mut by_policy: HashMap<String, Vec<Arc<Binding>>> = HashMap::new();
            for binding in values(bindings).map(|binding| Binding::new(&binding)) {
                by_policy
                    .entry(binding.policy.clone())
                    .or_default()
                    .push(Arc::new(binding));
            }
            by_policy
        });
        let mut concerned = Vec::new();
        for policy in policies.iter() {
            let Some(bindings) = bindings.get(&policy.name) else {
                continue;
            };
            let found = invocations(policy, bindings, attributes).await;
            concerned.extend(
                found
                    .into_iter()
                    .filter(|found| found.is_ok() || !policy.fails_open),
            );
        }
        concerned
    }
}

/// What a plan assumes is not kept for other requests.
fn derive<T>(
    kept: &Derived<T>,
    cluster: &Cluster,
    resource: &str,
    make: impl FnOnce(&[Arc<Entry>]) -> T,
) -> Arc<T> {
    match cluster
        .snapshot(GROUP, resource)
        .filter(|_| !assumed::has_any(GROUP, resource))
    {
        Some(snapshot) => kept.of(&snapshot, |snapshot| {
            make(&Vec::from_iter(snapshot.iter().cloned()))
        }),
        None => Arc::new(make(&assumed::list(cluster, (GROUP, resource), ""))),
    }
}

fn values(entries: &[Arc<Entry>]) -> impl Iterator<Item = Value> {
    let told =
        |error: &StatusError| tracing::error!(%error, "an admission policy counts for nothing");
    entries
        .iter()
        .filter_map(move |entry| entry.value().inspect_err(told).ok())
}

async fn invocations<R: Rules>(
    policy: &Arc<Policy<R>>,
    bindings: &[Arc<Binding>],
    attributes: &Attributes<'_>,
) -> Vec<Result<Invocation<R>, Objection>> {
    let misfit = |binding: Option<&Binding>, why: String| {
        let what = if binding.is_some() {
            "binding"
        } else {
            "policy"
        };
        let message = format!("failed to configure {what}: {why}");
        Err(Objection {
            policy: policy.name.clone(),
            binding: binding.map(|binding| binding.name.clone()),
            message,
        })
    };
    let kind = match policy.matcher.matches(attributes).await {
        Ok(Some(kind)) => kind,
        Ok(None) => return Vec::new(),
        Err(error) => return vec![misfit(None, error.to_string())],
    };
    let parameters = match policy
        .parameters
        .as_ref()
        .map(|kind| kind.find(attributes.cluster))
    {
        None => None,
        Some(Some(found)) => Some(found),
        Some(None) => {
            let wanted = policy
                .parameters
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default();
            return vec![misfit(
                None,
                format!("failed to find resource referenced by paramKind: '{wanted}'"),
            )];
        }
    };
    let mut found = Vec::new();
    for binding in bindings {
        match binding.matches(attributes).await {
            Ok(true) => {}
            Ok(false) => continue,
            Err(error) => {
                found.push(misfit(Some(binding), error.to_string()));
                continue;
            }
        }
        found.push(
            match parameters::collect(attributes, parameters.as_ref(), &binding.parameters).await {
                Ok(parameters) => {
                    let (policy, binding, kind) = (policy.clone(), binding.clone(), kind.clone());
                    Ok(Invocation {
                        policy,
                        binding,
                        kind,
                        parameters,
                    })
                }
                Err(why) => misfit(Some(binding), why),
            },
        );
    }
    found
}
