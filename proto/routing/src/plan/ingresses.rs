//! Which Ingresses are ours, and what they claim.

use std::sync::Arc;

use super::claim::{Claim, HTTP, HTTPS, Use, order};
use super::servers::{Served, Servers};
use super::{Objects, Plan};
use crate::ingress::Ingress;
use crate::middleware::{Middleware, Verification};

/// Returns the Ingresses that give a protected host further names.
pub(super) fn add<'a>(objects: &'a Objects, plan: &mut Plan, claims: &mut Vec<Claim<'a>>) -> Vec<&'a Ingress> {
    let classes = &objects.ingress_classes;
    // As in admission, another controller's default class goes before ours.
    let default = classes.iter().filter(|class| class.is_default).min_by_key(|class| class.is_ours);
    let ours = objects.ingresses.iter().filter(|ingress| {
        let class = match &ingress.class {
            Some(name) => classes.iter().find(|class| *class.meta.key.name == **name),
            None => default,
        };
        class.is_some_and(|class| class.is_ours)
    });
    let mut servers = Servers::of(ours.clone().map(Arc::as_ref));
    for ingress in ours.clone() {
        plan.ingresses.push(ingress.clone());
        add_claims(ingress, &mut servers, plan, claims);
    }
    servers.report_canaries(plan);
    if !plan.ingresses.is_empty() {
        plan.table.frontends.entry(HTTP).or_default();
        let secure = plan.table.frontends.entry(HTTPS).or_default();
        (secure.tls, secure.self_signed) = (true, true);
    }
    ours.map(Arc::as_ref).filter(|ingress| !ingress.aliases.is_empty() && servers.protects_a_host_of(ingress)).collect()
}

fn add_claims<'a>(ingress: &'a Ingress, servers: &mut Servers<'a>, plan: &mut Plan, claims: &mut Vec<Claim<'a>>) {
    let (origin, namespace, shares) = (&ingress.origin, &ingress.meta.key.namespace, &ingress.shares);
    let mut claim = |site, host: &Arc<str>, since, used| {
        let (host, created, is_open) = (host.clone(), ingress.meta.created, ingress.open_wildcards.contains(host));
        claims.push(Claim { site, host, namespace, since, created, shares, origin, is_open, used });
    };
    for (host, since) in &ingress.hosts {
        claim(HTTP, host, *since, Use::Name);
        if ingress.without_certificate.contains(host) {
            claim(HTTPS, host, *since, Use::AnyCertificate);
        }
        if let Some(rule) = servers.app_root(ingress, host) {
            let middleware = servers.middleware(ingress, host).shared();
            [HTTP, HTTPS]
                .into_iter()
                .for_each(|site| claim(site, host, *since, Use::redirect(rule.clone(), middleware.clone())));
        }
    }
    let mut hostless = ingress.hostless_since.iter();
    for (index, (host, _)) in ingress.rules.iter().enumerate() {
        let Some(&since) = ingress.hosts.get(host).or_else(|| hostless.next()) else { continue };
        if let Some(rule) = servers.slash_redirect(ingress, index) {
            // A script can follow the redirect only if that has the headers of CORS too.
            let middleware = Middleware {
                cors: ingress.middleware.as_ref().and_then(|it| it.cors.clone()),
                ..servers.middleware(ingress, host)
            }
            .shared();
            [HTTP, HTTPS]
                .into_iter()
                .for_each(|site| claim(site, host, since, Use::redirect(rule.clone(), middleware.clone())));
        }
        let Some(Served { rule, middleware, has_certificate, is_passed_through }) = servers.serve(ingress, index, plan)
        else {
            continue;
        };
        let client_auth = middleware.as_ref().and_then(|it| it.client_auth.as_ref());
        let redirects_to_https = client_auth.is_some_and(|it| it.verification == Verification::Required)
            || ingress.https_redirect.unwrap_or(has_certificate || ingress.passthrough);
        // A default backend is there for its Ingress's own hosts, if that has any.
        let is_last_resort =
            host.is_empty() && rule.matcher.length == 0 && !ingress.hosts.is_empty() && since.is_recorded();
        let http = |redirects_to_https| Use::Http {
            rule: rule.clone(),
            middleware: middleware.clone(),
            redirects_to_https,
            is_last_resort,
        };
        claim(HTTP, host, since, http(redirects_to_https));
        claim(HTTPS, host, since, if is_passed_through { Use::Passthrough(rule.clone()) } else { http(false) });
    }
    for (host, secret) in &ingress.tls {
        let since = ingress.hosts.get(host).copied().unwrap_or(ingress.default_certificate_since);
        claim(HTTPS, host, since, Use::Certificate(secret.clone()));
        if let Some(order) = order(host, secret, namespace).filter(|_| ingress.acme) {
            claim(HTTPS, host, since, order);
        }
    }
}
