//! Which HTTPRoutes, GRPCRoutes and TLSRoutes attach to which listeners, and what they claim.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_host_claims::Since;

use super::claim::{Claim, Use};
use super::references::{self, permit};
use super::{GatewayReport, ListenerReport, Objects, Plan, RouteReport};
use crate::gateway::{Gateway, Listener};
use crate::meta::{Kind, Problem};
use crate::middleware::Middleware;
use crate::route::Route;
use crate::rule::{Matcher, Rule, Target};
use crate::table::Site;

/// The most claims that one route may make: its matches, times its hosts, times its ports.
const MAX_CLAIMS: usize = 10_000;

type Rules = Vec<(Arc<Rule>, Option<Arc<Middleware>>)>;

/// `gateways` are in the order of the plan's. A ListenerSet comes with when its Gateway began to
/// admit it.
pub(super) fn add<'a>(
    objects: &'a Objects,
    gateways: &[(&'a Gateway, Since)],
    plan: &mut Plan,
    claims: &mut Vec<Claim<'a>>,
) {
    let ours: HashMap<_, _> = gateways
        .iter()
        .enumerate()
        .map(|(index, (it, _))| (&it.origin.key, index))
        .collect();
    for route in &objects.routes {
        let (rules, unresolved) = permitted_rules(objects, route);
        let mut attachment = Attachment {
            objects,
            route,
            rules,
            listeners: HashSet::new(),
            hosts: HashSet::new(),
            too_large: None,
        };
        let mut parents = Vec::new();
        for (index, parent) in route.parents.iter().enumerate() {
            if let Some(&at) = ours.get(&parent.gateway) {
                let attached =
                    attachment.attach(index, gateways[at], &mut plan.gateways[at], claims);
                parents.push((index, route.rejected.clone().or(attached.err())));
            }
        }
        if !parents.is_empty() {
            plan.routes.push(RouteReport {
                route: route.clone(),
                parents,
                unresolved,
            });
        }
    }
}

/// The route's rules without the backends and mirrors that it may not use.
fn permitted_rules(objects: &Objects, route: &Route) -> (Rules, Option<Problem>) {
    let mut rules: Rules = route
        .rules
        .iter()
        .cloned()
        .zip(route.middlewares.iter().cloned())
        .collect();
    let (from, mut unresolved) = (
        (route.origin.kind.name(), &*route.meta.key.namespace),
        route.unresolved.clone(),
    );
    let mut is_permitted = |target: &Target| {
        permit(objects, from, "Service", &target.service)
            .map_err(|problem| unresolved = Some(problem))
            .is_ok()
    };
    for (rule, middleware) in &mut rules {
        for index in 0..rule.backends.len() {
            if !rule.backends[index].target.iter().all(&mut is_permitted) {
                Arc::make_mut(rule).backends[index].target = None;
            }
        }
        if let Some(own) = middleware
            .as_mut()
            .filter(|it| !it.mirrors.iter().all(|it| is_permitted(&it.target)))
        {
            Arc::make_mut(own)
                .mirrors
                .retain(|mirror| is_permitted(&mirror.target));
        }
    }
    (rules, unresolved)
}

/// The hosts that both names stand for. The empty name stands for all.
fn intersection<'a>(one: &'a Arc<str>, other: &'a Arc<str>) -> Option<&'a Arc<str>> {
    let covers = |wide: &str, narrow: &str| {
        wide.is_empty()
            || wide == narrow
            || wide
                .strip_prefix('*')
                .is_some_and(|suffix| narrow.ends_with(suffix))
    };
    if covers(one, other) {
        Some(other)
    } else {
        covers(other, one).then_some(one)
    }
}

/// One route, while its parents are gone through.
struct Attachment<'a> {
    objects: &'a Objects,
    route: &'a Route,
    rules: Rules,
    /// Several parents may name the same listener, and several listeners of a namespace the same
    /// host.
    listeners: HashSet<(&'a ObjectKey, usize)>,
    hosts: HashSet<(Site, Arc<str>, &'a str)>,
    too_large: Option<Problem>,
}

impl<'a> Attachment<'a> {
    fn attach(
        &mut self,
        parent: usize,
        (gateway, admitted): (&'a Gateway, Since),
        report: &mut GatewayReport,
        claims: &mut Vec<Claim<'a>>,
    ) -> Result<(), Problem> {
        let route = self.route;
        let (parent, parent_since) = (
            &route.parents[parent],
            route.parents_since[parent].and(admitted),
        );
        let takes_kind = |listener: &Listener| listener.kinds.contains(&route.origin.kind);
        let allowing = references::listeners(
            self.objects,
            (parent, &route.meta.key.namespace),
            report,
            takes_kind,
        )?;
        let mut listeners = Vec::from_iter(
            allowing
                .into_iter()
                .map(|index| (index, &gateway.listeners[index])),
        );
        listeners.retain(|(_, listener)| !self.hosts_at(listener).is_empty());
        if listeners.is_empty() {
            return Err(Problem::new(
                "NoMatchingListenerHostname",
                "No listener has one of the route's hostnames",
            ));
        }
        let hosts = listeners
            .iter()
            .map(|(_, listener)| self.hosts_at(listener).len())
            .sum::<usize>();
        if (self.hosts.len() + hosts) * self.rules.len() > MAX_CLAIMS {
            let message = format!(
                "Matches times hostnames times listeners exceed {MAX_CLAIMS}. Split the route"
            );
            self.too_large = Some(Problem::new("UnsupportedValue", message));
            // One rule takes the requests of all of them, and fails them.
            let length = self
                .rules
                .iter()
                .map(|(rule, _)| rule.matcher.length)
                .max()
                .unwrap_or_default();
            let (origin, matcher) = (
                route.origin.clone(),
                Matcher {
                    length,
                    ..Matcher::rest()
                },
            );
            self.rules = vec![(Rule::without_backend(origin, matcher), None)];
        }
        let is_accepted = route.rejected.is_none() && self.too_large.is_none();
        for (index, listener) in listeners {
            report.listeners[index].attached_routes +=
                u32::from(is_accepted && self.listeners.insert((&gateway.origin.key, index)));
            for site in report
                .sites(listener)
                .into_iter()
                .filter(|_| report.listeners[index].is_served)
            {
                for (host, since) in self.hosts_at(listener) {
                    if self
                        .hosts
                        .insert((site, host.clone(), &gateway.meta.key.namespace))
                    {
                        let since = since.and(parent_since).and(listener.routes_since);
                        let through = (gateway, &report.listeners[index]);
                        claims.extend(
                            (0..self.rules.len())
                                .map(|rule| self.claim(through, site, &host, since, rule)),
                        );
                    }
                }
            }
        }
        self.too_large.clone().map_or(Ok(()), Err)
    }

    fn claim(
        &self,
        (gateway, listener): (&'a Gateway, &ListenerReport),
        site: Site,
        host: &Arc<str>,
        since: Since,
        index: usize,
    ) -> Claim<'a> {
        let (route, (rule, middleware)) = (self.route, self.rules[index].clone());
        let rule = if listener.is_closed() {
            rule.closed()
        } else {
            rule
        };
        let used = match route.origin.kind {
            Kind::TlsRoute => Use::Passthrough(rule),
            _ => Use::Http {
                rule,
                middleware,
                redirects_to_https: false,
                is_last_resort: false,
            },
        };
        let since = if host.is_empty() {
            since.and(route.rules_since[index])
        } else {
            since
        };
        let of_gateway = Claim::of_gateway(gateway, site, host.clone(), since, used);
        Claim {
            origin: &route.origin,
            created: route.meta.created,
            ..of_gateway
        }
    }

    /// Each with when the route claimed it.
    fn hosts_at(&self, listener: &Listener) -> Vec<(Arc<str>, Since)> {
        let all = self.route.hostnames.iter();
        all.filter_map(|(host, since)| {
            Some((intersection(host, &listener.hostname)?.clone(), *since))
        })
        .collect()
    }
}
