//! Which Ingresses are ours, and what they claim.

use std::collections::HashSet;

use super::claims::{Claim, HTTP, HTTPS, Use};
use super::{Objects, Plan};

pub(super) fn add<'a>(objects: &'a Objects, plan: &mut Plan, claims: &mut Vec<Claim<'a>>) {
    let classes = &objects.ingress_classes;
    // As in admission, another controller's default class goes before ours.
    let default = classes.iter().filter(|class| class.is_default).min_by_key(|class| class.is_ours);
    for ingress in &objects.ingresses {
        let class = match &ingress.class {
            Some(name) => classes.iter().find(|class| *class.meta.key.name == **name),
            None => default,
        };
        if !class.is_some_and(|class| class.is_ours) {
            continue;
        }
        plan.ingresses.push(ingress.clone());
        let mut claim = |site, host, used| {
            let (origin, namespace) = (&ingress.origin, &ingress.meta.key.namespace);
            claims.push(Claim {
                site,
                host,
                namespace,
                since: ingress.meta.created,
                shares: &ingress.shares,
                origin,
                used,
            });
        };
        let secured: HashSet<&str> = ingress.tls.iter().map(|(host, _)| host.trim_start_matches('*')).collect();
        for (host, rule) in &ingress.rules {
            let has_tls = secured.contains(host.trim_start_matches('*'))
                || host.find('.').is_some_and(|dot| secured.contains(&host[dot..]));
            let redirects_to_https = ingress.https_redirect.unwrap_or(has_tls || ingress.passthrough);
            claim(HTTP, host.clone(), Use::Http { rule: rule.clone(), redirects_to_https });
            // The gateway sees no password in a connection that it passes through.
            let used = match ingress.passthrough && rule.settings.basic_auth.is_none() {
                true => Use::Passthrough(rule.clone()),
                false => Use::Http { rule: rule.clone(), redirects_to_https: false },
            };
            claim(HTTPS, host.clone(), used);
        }
        for (host, secret) in &ingress.tls {
            claim(HTTPS, host.clone(), Use::Certificate { secret: secret.clone(), acme: ingress.acme });
        }
    }
    if !plan.ingresses.is_empty() {
        plan.table.frontends.entry(HTTP).or_default();
        let secure = plan.table.frontends.entry(HTTPS).or_default();
        (secure.tls, secure.self_signed) = (true, true);
    }
}
