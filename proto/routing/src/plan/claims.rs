//! Decides which namespace owns each host, and puts the claims that stand into the table.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use keelson_client::ObjectKey;

use super::{Order, Owners, Plan};
use crate::SHARE_HOSTS;
use crate::meta::{Origin, Problem};
use crate::rule::Rule;
use crate::table::{Entry, Site};

pub(super) const HTTP: Site = Site { address: None, port: 80 };
pub(super) const HTTPS: Site = Site { address: None, port: 443 };

pub(super) struct Claim<'a> {
    pub site: Site,
    /// Empty for any.
    pub host: Arc<str>,
    /// A route claims for the namespace of its Gateway, whose author has admitted it.
    pub namespace: &'a Arc<str>,
    pub since: i64,
    pub shares: &'a [String],
    pub origin: &'a Arc<Origin>,
    pub used: Use,
}

pub(super) enum Use {
    Http { rule: Arc<Rule>, redirects_to_https: bool },
    Passthrough(Arc<Rule>),
    Certificate { secret: ObjectKey, acme: bool },
}

impl Claim<'_> {
    /// Nobody owns "any host", and a Gateway's own address has no other tenants.
    fn is_exclusive(&self) -> bool {
        self.site.address.is_none() && !self.host.is_empty()
    }
}

pub(super) fn settle(mut claims: Vec<Claim<'_>>, before: &Owners, plan: &mut Plan) {
    claims.sort_by_key(|claim| claim.since);
    for claim in claims.iter().filter(|claim| claim.is_exclusive()) {
        let owner = plan.owners.entry(claim.host.clone()).or_insert_with(|| claim.namespace.clone());
        if owner != claim.namespace && before.get(&claim.host) == Some(claim.namespace) {
            *owner = claim.namespace.clone();
        }
    }
    let mut guests: HashMap<Arc<str>, HashSet<&str>> = HashMap::new();
    for claim in claims.iter().filter(|claim| !claim.shares.is_empty()) {
        if plan.owners.get(&claim.host) == Some(claim.namespace) {
            guests.entry(claim.host.clone()).or_default().extend(claim.shares.iter().map(String::as_str));
        }
    }

    let mut served = HashSet::new();
    for claim in claims {
        let owner = plan.owners.get(&claim.host).filter(|_| claim.is_exclusive()).unwrap_or(claim.namespace).clone();
        if owner != *claim.namespace {
            plan.contested.insert(claim.host.to_string(), owner.to_string());
            if !guests.get(&claim.host).is_some_and(|it| it.contains("*") || it.contains(&**claim.namespace)) {
                plan.conflicts.entry(claim.origin.clone()).or_insert_with(|| conflict(&claim.host));
                continue;
            }
        }
        served.insert(claim.origin);
        insert(claim, owner, plan);
    }
    for host in plan.table.frontends.values_mut().flat_map(|frontend| frontend.hosts.values_mut()) {
        // Stable, so that the older of two equal rules comes first.
        host.entries.sort_by_key(|entry| entry.rule.matcher.precedence());
    }
    for report in plan.routes.iter_mut().filter(|report| !served.contains(&report.route.origin)) {
        for (_, rejected) in &mut report.parents {
            *rejected = rejected.take().or_else(|| plan.conflicts.get(&report.route.origin).cloned());
        }
    }
    if !plan.orders.is_empty() {
        // For the challenges.
        plan.table.frontends.entry(HTTP).or_default();
    }
}

/// It does not name the owner, which is another tenant.
fn conflict(host: &str) -> Problem {
    let remedy = format!("Its owner can share it with the annotation {SHARE_HOSTS}");
    Problem::new("HostnameConflict", format!("The host {host} is not served: another namespace has it. {remedy}"))
}

fn insert(claim: Claim<'_>, owner: Arc<str>, plan: &mut Plan) {
    let key = claim.host.strip_prefix('*').map_or_else(|| claim.host.clone(), Arc::from);
    let host = plan.table.frontends.entry(claim.site).or_default().hosts.entry(key).or_default();
    match claim.used {
        Use::Http { rule, redirects_to_https } => {
            // Most hosts have one rule.
            host.entries.reserve_exact(usize::from(host.entries.is_empty()));
            host.entries.push(Entry { rule, redirects_to_https, owner });
        }
        Use::Passthrough(rule) => drop(host.passthrough.get_or_insert(rule)),
        Use::Certificate { secret, acme } => {
            // HTTP-01 cannot prove a wildcard, and a grant to read a Secret is none to write it.
            let is_name = !claim.host.is_empty() && !claim.host.starts_with('*');
            if acme && is_name && secret.namespace == *claim.namespace {
                let new = || Order { origin: claim.origin.clone(), hosts: Default::default() };
                plan.orders.entry(secret.clone()).or_insert_with(new).hosts.insert(claim.host);
            }
            if !host.certificates.contains(&secret) {
                host.certificates.push(secret);
            }
        }
    }
}
