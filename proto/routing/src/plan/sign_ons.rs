//! Closes the rules whose `auth-url` is at their own host, unless a rule there is meant to take its
//! requests.
//!
//! While the sign-on server's Ingress is missing or not served, they would go to the host's public
//! pages, and a 200 from those would let everybody in. Ingresses that are not served play no part
//! in the decision, or any tenant could close another's.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::Plan;
use super::claim::{HTTP, HTTPS};
use crate::budget::Budget;
use crate::meta::Problem;
use crate::rule::Rule;
use crate::table::{Frontend, Site};

/// What the checks for one namespace may cost. It is counted in steps, so that all nodes come to
/// the same plan.
const STEPS_OF_A_NAMESPACE: usize = 16_000_000;

pub(super) fn close_misdirected(plan: &mut Plan) {
    let secure = plan
        .table
        .frontends
        .iter()
        .filter(|(_, frontend)| frontend.has_ingresses && frontend.tls);
    for address in Vec::from_iter(secure.map(|(site, _)| site.address)) {
        close_at(address, plan);
    }
}

fn close_at(address: Option<IpAddr>, plan: &mut Plan) {
    let sites @ [_, secure] = [HTTP, HTTPS].map(|site| Site { address, ..site });
    let frontend = &plan.table.frontends[&secure];
    let mut protected = Vec::new();
    for (key, host) in &frontend.hosts {
        for entry in host
            .entries
            .iter()
            .filter(|entry| !entry.rule.settings.closed)
        {
            let path = entry
                .middleware
                .as_ref()
                .and_then(|it| it.sign_on.as_ref()?.path_at(key));
            protected.extend(path.map(|path| (key, path, &entry.rule)));
        }
    }
    protected.sort_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    let (mut budgets, mut takers, mut closed) = (HashMap::new(), HashMap::new(), HashSet::new());
    for (key, path, rule) in &protected {
        let namespace = &rule.origin.key.namespace;
        let budget = budgets
            .entry(namespace)
            .or_insert_with(|| Budget::of_steps(STEPS_OF_A_NAMESPACE));
        let takers = takers
            .entry((key, path, namespace))
            .or_insert_with(|| find_takers(frontend, key, path, budget));
        if takers
            .as_ref()
            .and_then(|takers| reaches_its_server(rule, path, takers, budget))
            != Some(true)
        {
            closed.insert((Arc::clone(key), rule.origin.clone()));
            plan.conflicts.insert(rule.origin.clone(), problem(path));
        }
    }
    for (_, frontend) in plan
        .table
        .frontends
        .iter_mut()
        .filter(|(site, _)| !closed.is_empty() && sites.contains(site))
    {
        for (key, host) in &mut frontend.hosts {
            for entry in host.entries.iter_mut().filter(|entry| {
                entry
                    .middleware
                    .as_ref()
                    .is_some_and(|it| it.sign_on.is_some())
            }) {
                if closed.contains(&(key.clone(), entry.rule.origin.clone())) {
                    entry.rule = entry.rule.closed();
                }
            }
        }
    }
}

/// Returns the rule that gets the requests for a path, and then all of the host that would take
/// them.
fn find_takers<'a>(
    frontend: &'a Frontend,
    key: &str,
    path: &str,
    budget: &mut Budget,
) -> Option<Vec<&'a Rule>> {
    // No rule can name a host with this label, so it stands for all names of a wildcard.
    let host = if key.is_empty() || key.starts_with('.') {
        format!("_{key}")
    } else {
        key.to_owned()
    };
    let (request, ()) = http::Request::new(()).into_parts();
    let mut takers = vec![
        &*frontend
            .route_within(&host, path, &request, budget)
            .ok()??
            .rule,
    ];
    for entry in &frontend.hosts.get(key)?.entries {
        takers.extend(
            entry
                .rule
                .matcher
                .has_path(path, budget)?
                .then_some(&*entry.rule),
        );
    }
    Some(takers)
}

/// Returns None if the budget does not suffice.
fn reaches_its_server(
    protected: &Rule,
    path: &str,
    takers: &[&Rule],
    budget: &mut Budget,
) -> Option<bool> {
    let (first, others) = takers.split_first()?;
    let namespace = &first.origin.key.namespace;
    // A guest's longer path takes requests from the other rules of a shared host. It must not
    // decide who passes their sign-on.
    if *namespace != protected.origin.key.namespace {
        for other in others {
            if is_meant(other, protected, path, budget)? && other.origin.key.namespace != *namespace
            {
                return Some(false);
            }
        }
    }
    is_meant(first, protected, path, budget)
}

/// Whether a rule is there for the sign-on's path, and not for the pages around the protected ones.
fn is_meant(taker: &Rule, protected: &Rule, path: &str, budget: &mut Budget) -> Option<bool> {
    let [its_service, own_service] =
        [taker, protected].map(|rule| rule.backends.first().and_then(|it| it.target.as_ref()));
    // An application may check its own sessions, by a rule for that path or for its directory.
    let above_directory = format!(
        "{}/-",
        path.trim_end_matches('/')
            .rsplitn(3, '/')
            .nth(2)
            .unwrap_or_default()
    );
    let is_general = taker.matcher.is_catch_all(budget)?
        || taker
            .matcher
            .has_path(&protected.matcher.beginning(), budget)?
        || (its_service == own_service && taker.matcher.has_path(&above_directory, budget)?);
    Some(!is_general)
}

fn problem(path: &str) -> Problem {
    let message = format!(
        "Requests get 503, because auth-url asks for {path} at the Ingress's own host, and no rule of that host is for this path alone, \
         or several namespaces have one. Serve the Ingress of the sign-on server, or name its Service in auth-url"
    );
    Problem::new("SignOnNotServed", message)
}
