//! Which BackendTLSPolicies our Gateways use, and their status. Pure.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_routing::GATEWAY_GROUP;
use keelson_routing::backend_tls::{CaSource, Policies, Policy};
use keelson_routing::meta::{Kind, Problem};
use keelson_routing::plan::Plan;
use serde_json::{Value, json};

use super::conditions::entries;
use super::view::View;

/// As many as a policy's status may have.
const MAX_ANCESTORS: usize = 16;

pub struct Used {
    in_force: Policies,
    /// All policies, each with the Gateways through which requests reach its Services.
    all: Vec<(Arc<Policy>, BTreeSet<ObjectKey>)>,
}

impl Used {
    pub fn of(policies: &[Arc<Policy>], plan: &Plan) -> Used {
        let gateways = if policies.is_empty() {
            HashMap::new()
        } else {
            gateways_by_service(plan)
        };
        let all = policies.iter().map(|policy| {
            let own = policy
                .targets
                .iter()
                .filter_map(|target| gateways.get(&target.service))
                .flatten();
            (policy.clone(), own.copied().cloned().collect())
        });
        Used {
            in_force: Policies::of(policies),
            all: all.collect(),
        }
    }

    pub fn authorities(&self) -> impl Iterator<Item = &CaSource> {
        let used = self.all.iter().filter(|(_, gateways)| !gateways.is_empty());
        used.flat_map(|(policy, _)| &policy.validation.authorities)
    }

    /// Returns the new status of each policy whose stored status is out of date.
    pub fn status<'a>(&'a self, view: &'a View) -> impl Iterator<Item = (&'a Policy, Value)> {
        self.all.iter().filter_map(|(policy, gateways)| {
            let (rejected, unresolved) = if gateways.is_empty() { (None, None) } else { self.problems(policy, view) };
            let own = gateways.iter().map(|key| {
                let kind = Kind::Gateway.name();
                (
                    json!({ "group": GATEWAY_GROUP, "kind": kind, "namespace": key.namespace, "name": key.name }),
                    rejected.as_ref(),
                )
            });
            let fields = ("ancestors", "ancestorRef");
            let mut status =
                entries((&policy.meta, &policy.status), fields, own.take(MAX_ANCESTORS), unresolved.as_ref())?;
            status["ancestors"].as_array_mut()?.truncate(MAX_ANCESTORS);
            Some((&**policy, status))
        })
    }

    /// Why it is not accepted, and its first reference that leads nowhere.
    fn problems(&self, policy: &Arc<Policy>, view: &View) -> (Option<Problem>, Option<Problem>) {
        let sources = &policy.validation.authorities;
        let faults = Vec::from_iter(sources.iter().filter_map(|source| {
            let why = view.authorities(source).err()?;
            let message = match source {
                CaSource::ConfigMap(key) => format!("The ConfigMap {key} cannot be used: {why}"),
                CaSource::Secret(key) => format!("The Secret {key} cannot be used: {why}"),
            };
            Some(Problem::new("InvalidCACertificateRef", message))
        }));
        let of_target = policy.targets.iter().find_map(|target| {
            let first = &self.in_force.of_target(target)?.meta.key;
            if *first != policy.meta.key {
                return Some(Problem::new(
                    "Conflicted",
                    format!("The older policy {} has the same target", first.name),
                ));
            }
            let (section, service) = (
                target.section.as_deref()?,
                view.services.get_key(&target.service)?,
            );
            let mut ports = service
                .spec
                .iter()
                .flat_map(|spec| spec.ports.iter().flatten());
            let message = format!(
                "The Service {} has no port named {section}, so the policy covers none",
                target.service
            );
            (!ports.any(|port| port.name.as_deref() == Some(section)))
                .then(|| Problem::new("TargetNotFound", message))
        });
        let without_ca =
            (faults.len() == sources.len() && !policy.validation.trusts_system).then(|| {
                // `keelson why` shows only the first condition that fails, so this one has to name
                // what to correct.
                let why = faults
                    .first()
                    .or(policy.unresolved.as_ref())
                    .map_or("It has no CA", |fault| &*fault.message);
                Problem::new(
                    "NoValidCACertificate",
                    format!("{why}. Requests to its backends get 502"),
                )
            });
        (
            policy.rejected.clone().or(of_target).or(without_ca),
            policy.unresolved.clone().or(faults.into_iter().next()),
        )
    }
}

/// Maps each Service to the Gateways that route to it. This reads the routing table, which has only
/// the permitted references.
fn gateways_by_service(plan: &Plan) -> HashMap<&ObjectKey, BTreeSet<&ObjectKey>> {
    let all = plan.gateways.iter().map(|report| &report.gateway);
    let gateways: HashMap<_, _> = all
        .map(|it| (&it.origin.key, it.parent.as_ref().unwrap_or(&it.meta.key)))
        .collect();
    let routes = plan
        .routes
        .iter()
        .filter(|report| report.route.origin.kind != Kind::TlsRoute);
    let routes: HashMap<_, _> = routes
        .map(|report| (&report.route.origin, report))
        .collect();
    let backends = plan.table.rules().flat_map(|rule| {
        rule.backends
            .iter()
            .flat_map(|it| &it.target)
            .map(move |it| (rule, it))
    });
    let mirrors = plan
        .table
        .middlewares()
        .flat_map(|(rule, it)| it.mirrors.iter().map(move |it| (rule, &it.target)));
    let mut by_service: HashMap<_, BTreeSet<_>> = HashMap::new();
    for (rule, target) in backends.chain(mirrors) {
        let Some(report) = routes.get(&rule.origin) else {
            continue;
        };
        let accepting = report
            .parents
            .iter()
            .filter(|(_, rejected)| rejected.is_none());
        let own = accepting
            .filter_map(|(index, _)| gateways.get(&report.route.parents[*index].gateway).copied());
        by_service.entry(&target.service).or_default().extend(own);
    }
    by_service
}
