//! Which Ingresses are ours, and what they claim.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use super::claim::{Claim, HTTP, HTTPS, Use, order};
use super::servers::{Served, Servers};
use super::{Objects, Plan};
use crate::addresses::Class;
use crate::ingress::Ingress;
use crate::middleware::{Middleware, Verification};
use crate::table::Site;

/// The addresses at which an Ingress is served. `None` stands for those of the nodes.
type Addresses = [Option<IpAddr>];

/// Returns each site with the Ingresses that give a protected host further names there.
pub(super) fn add<'a>(
    objects: &'a Objects,
    classes: &[Arc<Class>],
    plan: &mut Plan,
    claims: &mut Vec<Claim<'a>>,
) -> Vec<(Site, Vec<&'a Ingress>)> {
    let exclusive: HashMap<&str, Vec<Option<IpAddr>>> = (classes.iter())
        .filter_map(|class| {
            let own = class.exclusive_addresses(classes, &objects.services, |it| {
                objects.node_addresses.contains(it)
            })?;
            Some((&*class.meta.key.name, own.into_iter().map(Some).collect()))
        })
        .collect();
    // The Ingresses of an exclusive class share no canaries or settings with others, as if they had
    // a controller of their own.
    let mut groups: BTreeMap<Option<&str>, Vec<&Ingress>> = BTreeMap::new();
    for ingress in &objects.ingresses {
        let Some(class) = objects.class_of(ingress).filter(|class| class.is_ours) else {
            continue;
        };
        plan.ingresses.push(ingress.clone());
        groups
            .entry(Some(&*class.meta.key.name).filter(|name| exclusive.contains_key(name)))
            .or_default()
            .push(ingress);
    }
    // The Service of an exclusive class leads to the same ports of the nodes.
    if !groups.is_empty() {
        open(None, plan);
    }
    let mut aliased = Vec::new();
    for (class, mut ingresses) in groups {
        let addresses: &Addresses = class.map_or(&[None], |name| &exclusive[name]);
        let mut servers = Servers::of(ingresses.iter().copied());
        for ingress in &ingresses {
            add_claims(ingress, addresses, &mut servers, plan, claims);
        }
        servers.report_canaries(plan);
        ingresses
            .retain(|ingress| !ingress.aliases.is_empty() && servers.protects_a_host_of(ingress));
        for &address in addresses {
            open(address, plan);
            aliased.extend([HTTP, HTTPS].map(|site| (Site { address, ..site }, ingresses.clone())));
        }
    }
    aliased
}

fn open(address: Option<IpAddr>, plan: &mut Plan) {
    for (site, tls) in [(HTTP, false), (HTTPS, true)] {
        let frontend = plan
            .table
            .frontends
            .entry(Site { address, ..site })
            .or_default();
        (frontend.tls, frontend.self_signed, frontend.has_ingresses) = (tls, tls, true);
    }
}

fn add_claims<'a>(
    ingress: &'a Ingress,
    addresses: &Addresses,
    servers: &mut Servers<'a>,
    plan: &mut Plan,
    claims: &mut Vec<Claim<'a>>,
) {
    let (origin, namespace, shares) = (
        &ingress.origin,
        &ingress.meta.key.namespace,
        &ingress.shares,
    );
    let mut claim = |site: Site, host: &Arc<str>, since, used: Use| {
        let (created, is_open) = (ingress.meta.created, ingress.open_wildcards.contains(host));
        // A name and an order serve nothing, and also hold while the class has no address.
        let is_served = !matches!(used, Use::Name | Use::AnyCertificate | Use::Order(_));
        for &address in if is_served { addresses } else { &[None] } {
            let (site, host, used) = (Site { address, ..site }, host.clone(), used.clone());
            claims.push(Claim {
                site,
                host,
                namespace,
                since,
                created,
                shares,
                origin,
                is_open,
                used,
            });
        }
    };
    for (host, since) in &ingress.hosts {
        claim(HTTP, host, *since, Use::Name);
        if ingress.without_certificate.contains(host) {
            claim(HTTPS, host, *since, Use::AnyCertificate);
        }
        if let Some(rule) = servers.app_root(ingress, host) {
            let middleware = servers.middleware(ingress, host).shared();
            [HTTP, HTTPS].into_iter().for_each(|site| {
                claim(
                    site,
                    host,
                    *since,
                    Use::redirect(rule.clone(), middleware.clone()),
                )
            });
        }
    }
    let mut hostless = ingress.hostless_since.iter();
    for (index, (host, _)) in ingress.rules.iter().enumerate() {
        let Some(&since) = ingress.hosts.get(host).or_else(|| hostless.next()) else {
            continue;
        };
        if let Some(rule) = servers.slash_redirect(ingress, index) {
            // A script can follow the redirect only if that has the headers of CORS too.
            let middleware = Middleware {
                cors: ingress.middleware.as_ref().and_then(|it| it.cors.clone()),
                ..servers.middleware(ingress, host)
            }
            .shared();
            [HTTP, HTTPS].into_iter().for_each(|site| {
                claim(
                    site,
                    host,
                    since,
                    Use::redirect(rule.clone(), middleware.clone()),
                )
            });
        }
        let Some(Served {
            rule,
            middleware,
            has_certificate,
            is_passed_through,
        }) = servers.serve(ingress, index, plan)
        else {
            continue;
        };
        let client_auth = middleware.as_ref().and_then(|it| it.client_auth.as_ref());
        let redirects_to_https = client_auth
            .is_some_and(|it| it.verification == Verification::Required)
            || ingress
                .https_redirect
                .unwrap_or(has_certificate || ingress.passthrough);
        // A default backend is there for its Ingress's own hosts, if that has any.
        let is_last_resort = host.is_empty()
            && rule.matcher.length == 0
            && !ingress.hosts.is_empty()
            && since.is_recorded();
        let http = |redirects_to_https| Use::Http {
            rule: rule.clone(),
            middleware: middleware.clone(),
            redirects_to_https,
            is_last_resort,
        };
        claim(HTTP, host, since, http(redirects_to_https));
        claim(
            HTTPS,
            host,
            since,
            if is_passed_through {
                Use::Passthrough(rule.clone())
            } else {
                http(false)
            },
        );
    }
    for (host, secret) in &ingress.tls {
        let since = ingress
            .hosts
            .get(host)
            .copied()
            .unwrap_or(ingress.default_certificate_since);
        claim(HTTPS, host, since, Use::Certificate(secret.clone()));
        if let Some(order) = order(host, secret, namespace).filter(|_| ingress.acme) {
            claim(HTTPS, host, since, order);
        }
    }
}
