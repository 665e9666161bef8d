//! The further names that ingress-nginx gives a host. They are not served, because only the hosts
//! of rules are claimed.
//!
//! An alias of a protected host must not fall to an open wildcard of its namespace, which may have
//! the same backend. It is closed instead.

use std::collections::HashSet;
use std::sync::Arc;

use super::Plan;
use crate::ingress::Ingress;
use crate::meta::Problem;
use crate::rule::{Matcher, Rule};
use crate::table::{Entry, Host, Site};

/// Takes the Ingresses of each site that have aliases, and a protected host.
pub(super) fn close(aliased: &[(Site, Vec<&Ingress>)], plan: &mut Plan) {
    for (site, ingresses) in aliased
        .iter()
        .filter(|(_, ingresses)| !ingresses.is_empty())
    {
        let Some(hosts) = plan
            .table
            .frontends
            .get_mut(site)
            .map(|frontend| &mut frontend.hosts)
        else {
            continue;
        };
        let mut wildcards = HashSet::<(Arc<str>, Arc<str>)>::new();
        for (key, host) in hosts
            .iter()
            .filter(|(key, _)| key.is_empty() || key.starts_with('.'))
        {
            wildcards.extend(
                host.entries
                    .iter()
                    .map(|entry| (key.clone(), entry.rule.origin.key.namespace.clone())),
            );
        }
        for (ingress, alias) in ingresses
            .iter()
            .flat_map(|it| it.aliases.iter().map(move |alias| (it, alias)))
        {
            let (origin, key) = (&ingress.origin, alias.trim_start_matches('*'));
            let mut wider = key.match_indices('.').map(|(at, _)| &key[at..]).chain([""]);
            if !wider.any(|it| wildcards.contains(&(it.into(), origin.key.namespace.clone()))) {
                continue;
            }
            let Host { entries, .. } = hosts.entry(key.into()).or_default();
            // As in ingress-nginx, a rule for the name goes before an alias. The alias of another
            // namespace does not.
            if entries
                .iter()
                .all(|it| it.rule.backends.is_empty() && it.owner != origin.key.namespace)
            {
                entries.push(closed(ingress));
                let message = format!(
                    "Requests for {alias} get 503: an alias is not served, and would lose its protection. Name it in a rule"
                );
                plan.conflicts
                    .entry(origin.clone())
                    .or_insert_with(|| Problem::new("InvalidProtection", message));
            }
        }
    }
}

/// The entry claims nothing, and the table passes it over for a name that another namespace owns.
fn closed(ingress: &Ingress) -> Entry {
    Entry {
        rule: Rule::without_backend(ingress.origin.clone(), Matcher::rest()).closed(),
        owner: ingress.origin.key.namespace.clone(),
        redirects_to_https: false,
        middleware: None,
        shares: Arc::default(),
        since: Default::default(),
        is_last_resort: false,
    }
}
