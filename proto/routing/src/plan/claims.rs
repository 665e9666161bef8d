//! Puts the claims that stand into the table, and reports the others.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use keelson_host_claims::reservations::{Reservations, is_host};
use keelson_host_claims::{Rank, decide};

use super::claim::{Claim, HTTP, Use};
use super::owners::Ownership;
use super::{Order, Owners, Plan, hostless, paths};
use crate::SHARE_HOSTS;
use crate::meta::{Kind, Problem};
use crate::table::{Certificate, Entry, Site};

pub(super) fn settle(
    mut claims: Vec<Claim<'_>>,
    before: &Owners,
    reservations: &Reservations,
    plan: &mut Plan,
) {
    // Without the schemas of Gateway API, a hostname could be another spelling of somebody's host.
    claims.retain(|claim| claim.host.is_empty() || is_host(&claim.host));
    claims.sort_by_key(|claim| claim.created);
    let ownership = Ownership::decide(&claims, before, reservations, plan);
    let first_without_host = first_without_host(&claims);
    let (mut served, mut lost_listeners) = (HashSet::new(), HashMap::new());
    for claim in &claims {
        let owner = match &claim.used {
            // Its certificate is for the names of its own namespace, whoever has the wildcard.
            _ if claim.is_open => Some(claim.namespace),
            _ if claim.is_exclusive() => ownership.admit(claim),
            // It would take the connections of all other rules without a host.
            Use::Passthrough(_) if claim.host.is_empty() && claim.since.is_recorded() => {
                let others = first_without_host
                    .get(&claim.site)
                    .into_iter()
                    .flatten()
                    .map(|(it, rank)| (*rank, *it));
                let others = others.filter(|(_, namespace)| *namespace != claim.namespace);
                decide(others.chain([(claim.rank(), claim.namespace)]))
                    .filter(|first| *first == claim.namespace)
            }
            _ => Some(claim.namespace),
        };
        let Some(owner) = owner else {
            let problem = || conflict(claim, ownership.is_reserved(&claim.host));
            plan.conflicts
                .entry(claim.origin.clone())
                .or_insert_with(problem);
            if claim.origin.kind == Kind::Gateway && claim.site.address.is_none() {
                lost_listeners
                    .entry((claim.origin, &claim.host))
                    .or_insert_with(problem);
                // It is used for the hosts that their owners have attached to this Gateway, and for
                // no others.
                if matches!(claim.used, Use::Certificate(_)) {
                    insert(claim, claim.namespace, plan);
                }
            }
            continue;
        };
        served.insert(claim.origin);
        insert(claim, owner, plan);
    }
    if !plan.orders.is_empty() {
        // For the challenges.
        plan.table.frontends.entry(HTTP).or_default();
    }
    for (site, frontend) in &mut plan.table.frontends {
        if site.address.is_none() || frontend.has_ingresses {
            frontend.owners = ownership.names.clone();
        }
        for (name, host) in &mut frontend.hosts {
            // Among equal rules, the owner's goes first, then the earlier guest's, then a closed
            // rule, and then the older rule.
            host.entries.sort_by_key(
                |Entry {
                     rule, owner, since, ..
                 }| {
                    let is_guest =
                        rule.origin.kind == Kind::Ingress && rule.origin.key.namespace != *owner;
                    (
                        rule.matcher.precedence(),
                        (is_guest && since.is_recorded()).then_some(*since),
                        !rule.settings.closed,
                    )
                },
            );
            // The owner's go before a guest's, and for any host the first to claim goes first.
            host.certificates.sort_by_key(|it| {
                (
                    it.namespace != it.owner,
                    name.is_empty().then_some(it.since),
                )
            });
        }
    }
    hostless::arrange(plan);
    paths::report_repeated(plan);
    for report in plan
        .routes
        .iter_mut()
        .filter(|report| !served.contains(&report.route.origin))
    {
        for (_, rejected) in &mut report.parents {
            *rejected = rejected
                .take()
                .or_else(|| plan.conflicts.get(&report.route.origin).cloned());
        }
    }
    for report in &mut plan.gateways {
        for (listener, own) in report.gateway.listeners.iter().zip(&mut report.listeners) {
            // Routes may still attach to a wildcard with hosts that the Gateway's namespace does
            // have.
            let is_idle = own.attached_routes == 0 || !listener.hostname.starts_with('*');
            if let Some(problem) = lost_listeners
                .get(&(&report.gateway.origin, &listener.hostname))
                .filter(|_| is_idle)
            {
                own.conflict.get_or_insert_with(|| problem.clone());
                own.is_served = false;
            }
        }
    }
}

/// At each site, the namespaces that have rules without a host, each with the rank of its first.
fn first_without_host<'a>(claims: &[Claim<'a>]) -> HashMap<Site, HashMap<&'a Arc<str>, Rank>> {
    let mut all: HashMap<Site, HashMap<_, Rank>> = HashMap::new();
    for claim in claims.iter().filter(|claim| claim.host.is_empty()) {
        if matches!(
            claim.used,
            Use::Http {
                is_last_resort: false,
                ..
            } | Use::Passthrough(_)
        ) {
            let first = all
                .entry(claim.site)
                .or_default()
                .entry(claim.namespace)
                .or_insert(claim.rank());
            *first = claim.rank().min(*first);
        }
    }
    all
}

/// It names neither the owner, which is another tenant, nor what that has claimed.
fn conflict(claim: &Claim<'_>, is_reserved: bool) -> Problem {
    let is_passthrough = matches!(claim.used, Use::Passthrough(_));
    let what = match (&*claim.host, claim.has_other_tenants()) {
        ("", _) => "TLS is not passed through without a host".to_owned(),
        (host, true) if is_passthrough => format!("TLS is not passed through for the host {host}"),
        (host, true) => format!("The host {host} is not served"),
        (host, false) => format!("No certificate is ordered for the host {host}"),
    };
    let why = if is_reserved {
        "an administrator has reserved it for another namespace"
    } else {
        "another namespace has it"
    };
    let remedy = match &*claim.host {
        "" => "Name a host".to_owned(),
        _ if is_passthrough => "That needs a host of your own".to_owned(),
        _ => format!("Its owner can share it with the annotation {SHARE_HOSTS}"),
    };
    Problem::new("HostnameConflict", format!("{what}: {why}. {remedy}"))
}

fn insert(claim: &Claim<'_>, owner: &Arc<str>, plan: &mut Plan) {
    let (owner, shares, since) = (owner.clone(), claim.shares.clone(), claim.since);
    let frontends = &mut plan.table.frontends;
    let key = || {
        claim
            .host
            .strip_prefix('*')
            .map_or_else(|| claim.host.clone(), Arc::from)
    };
    match &claim.used {
        Use::Name | Use::AnyCertificate => {}
        &Use::Http {
            ref rule,
            ref middleware,
            redirects_to_https,
            is_last_resort,
        } => {
            let host = frontends
                .entry(claim.site)
                .or_default()
                .hosts
                .entry(key())
                .or_default();
            if let Some(asked) = middleware.as_ref().and_then(|it| it.client_auth.as_ref())
                && !claim.host.is_empty()
            {
                host.client_authority
                    .get_or_insert_with(|| (owner.clone(), asked.secret.clone()));
            }
            // Most hosts have one rule.
            host.entries
                .reserve_exact(usize::from(host.entries.is_empty()));
            let (rule, middleware) = (rule.clone(), middleware.clone());
            host.entries.push(Entry {
                rule,
                redirects_to_https,
                middleware,
                owner,
                shares,
                since,
                is_last_resort,
            });
        }
        Use::Passthrough(rule) => {
            let host = frontends
                .entry(claim.site)
                .or_default()
                .hosts
                .entry(key())
                .or_default();
            host.passthrough.get_or_insert((owner, rule.clone()));
        }
        Use::Certificate(secret) => {
            let all = &mut frontends
                .entry(claim.site)
                .or_default()
                .hosts
                .entry(key())
                .or_default()
                .certificates;
            let (namespace, is_deep) =
                (claim.namespace.clone(), claim.origin.kind != Kind::Ingress);
            if !all
                .iter()
                .any(|it| (&it.secret, &it.namespace, it.is_deep) == (secret, &namespace, is_deep))
            {
                all.push(Certificate {
                    secret: secret.clone(),
                    namespace,
                    owner,
                    is_deep,
                    since,
                });
            }
        }
        Use::Order(secret) => {
            let new = || Order {
                origin: claim.origin.clone(),
                hosts: Default::default(),
            };
            plan.orders
                .entry(secret.clone())
                .or_insert_with(new)
                .hosts
                .insert(claim.host.clone());
        }
    }
}
