//! Which Gateways are ours, which routes attach to their listeners, and what they claim.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use keelson_client::ObjectKey;

use super::claims::{Claim, Use};
use super::{GatewayReport, ListenerReport, Objects, Plan, RouteReport};
use crate::gateway::{Gateway, Listener, Namespaces};
use crate::meta::{Kind, Origin, Problem};
use crate::published;
use crate::route::{Parent, Route};
use crate::rule::Rule;
use crate::table::{Frontend, Site, Table};

/// That Gateways open on each node, beside 80 and 443.
const MOST_PORTS: usize = 64;
/// Of one route: its matches, times its hosts, times its ports.
const MOST_CLAIMS: usize = 10_000;

pub(super) fn add<'a>(objects: &'a Objects, plan: &mut Plan, claims: &mut Vec<Claim<'a>>) {
    let mut gateways: Vec<&Arc<Gateway>> = objects.gateways.iter().collect();
    gateways.sort_by_key(|gateway| gateway.meta.created);
    let (mut ours, mut ports) = (HashMap::new(), HashSet::new());
    for gateway in gateways {
        let class = objects.gateway_classes.iter().find(|class| *class.meta.key.name == *gateway.class);
        let Some(class) = class.filter(|class| class.is_ours) else { continue };
        let mut report = GatewayReport {
            gateway: gateway.clone(),
            rejected: class.rejected.clone().or_else(|| gateway.rejected.clone()),
            service_type: class.service_type,
            own_addresses: class.service_type.map(|kind| own_addresses(objects, gateway, kind)).unwrap_or_default(),
            listeners: Vec::new(),
        };
        for listener in &gateway.listeners {
            let mut own = resolve(objects, gateway, listener);
            if report.rejected.is_none() && listener.rejected.is_none() {
                own.conflict = open(&mut plan.table, &mut ports, &sites(&report, listener), listener);
                own.is_served = own.conflict.is_none();
            }
            for site in sites(&report, listener).into_iter().filter(|_| own.is_served) {
                for secret in &own.certificates {
                    let used = Use::Certificate { secret: secret.clone(), acme: gateway.acme };
                    claims.push(claim(gateway, site, listener.hostname.clone(), used));
                }
            }
            report.listeners.push(own);
        }
        ours.insert(&gateway.meta.key, (gateway, plan.gateways.len()));
        plan.gateways.push(report);
    }
    for route in &objects.routes {
        let (rules, unresolved) = permitted_rules(objects, route);
        let mut attachment = Attachment { objects, route, rules, listeners: HashSet::new(), hosts: HashSet::new() };
        let mut parents = Vec::new();
        for (index, parent) in route.parents.iter().enumerate() {
            if let Some((gateway, report)) = ours.get(&parent.gateway) {
                parents.push((index, attachment.attach(parent, gateway, &mut plan.gateways[*report], claims).err()));
            }
        }
        if !parents.is_empty() {
            plan.routes.push(RouteReport { route: route.clone(), parents, unresolved });
        }
    }
}

fn claim(gateway: &Gateway, site: Site, host: Arc<str>, used: Use) -> Claim<'_> {
    let (namespace, since) = (&gateway.meta.key.namespace, gateway.meta.created);
    Claim { site, host, namespace, since, shares: &gateway.shares, origin: &gateway.origin, used }
}

fn own_addresses(objects: &Objects, gateway: &Gateway, service_type: &str) -> Vec<IpAddr> {
    let name = Some(published::service_name(&gateway.meta.uid));
    let Some(service) = objects.services.iter().find(|service| service.metadata.name == name) else {
        return Vec::new();
    };
    let written: Vec<&String> = if service_type == "LoadBalancer" {
        let balancer = service.status.iter().filter_map(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        balancer.flatten().filter_map(|entry| entry.ip.as_ref()).collect()
    } else {
        service.spec.iter().filter_map(|spec| spec.cluster_ips.as_ref()).flatten().collect()
    };
    let addresses = written.into_iter().filter_map(|address| address.parse().ok());
    addresses.filter(|address| !objects.node_addresses.contains(address)).collect()
}

fn sites(report: &GatewayReport, listener: &Listener) -> Vec<Site> {
    let site = |address| Site { address, port: listener.port };
    match report.service_type {
        Some(_) => report.own_addresses.iter().map(|address| site(Some(*address))).collect(),
        None => vec![site(None)],
    }
}

fn resolve(objects: &Objects, gateway: &Gateway, listener: &Listener) -> ListenerReport {
    let mut report = ListenerReport { unresolved: listener.unresolved.clone(), ..ListenerReport::default() };
    for secret in &listener.certificates {
        match permit(objects, &gateway.origin, "Secret", secret) {
            Ok(()) => report.certificates.push(secret.clone()),
            Err(problem) => report.unresolved = Some(problem),
        }
    }
    report
}

/// Returns why the listener cannot have its port.
fn open(table: &mut Table, ports: &mut HashSet<u16>, sites: &[Site], listener: &Listener) -> Option<Problem> {
    if sites.iter().any(|site| table.frontends.get(site).is_some_and(|frontend| frontend.tls != listener.tls)) {
        return Some(Problem::new(
            "ProtocolConflict",
            "An Ingress or an older listener has another protocol on this port",
        ));
    }
    if ![80, 443].contains(&listener.port) && !ports.contains(&listener.port) {
        if ports.len() == MOST_PORTS {
            return Some(Problem::new("PortUnavailable", format!("Gateways already have {MOST_PORTS} ports")));
        }
        ports.insert(listener.port);
    }
    for site in sites {
        table.frontends.entry(*site).or_insert_with(|| Frontend { tls: listener.tls, ..Frontend::default() });
    }
    None
}

fn permit(objects: &Objects, from: &Origin, kind: &str, to: &ObjectKey) -> Result<(), Problem> {
    if from.key.namespace == to.namespace || objects.grants.iter().any(|grant| grant.permits(from, kind, to)) {
        return Ok(());
    }
    Err(Problem::new("RefNotPermitted", format!("No ReferenceGrant permits the reference to the {kind} {to}")))
}

/// The route's rules without the backends that it may not use.
fn permitted_rules(objects: &Objects, route: &Route) -> (Vec<Arc<Rule>>, Option<Problem>) {
    let (mut rules, mut unresolved) = (route.rules.clone(), route.unresolved.clone());
    for rule in &mut rules {
        for index in 0..rule.backends.len() {
            let Some(target) = &rule.backends[index].target else { continue };
            if let Err(problem) = permit(objects, &route.origin, "Service", &target.service) {
                unresolved = Some(problem);
                Arc::make_mut(rule).backends[index].target = None;
            }
        }
    }
    (rules, unresolved)
}

/// The hosts that both names stand for. The empty name stands for all.
fn intersection<'a>(one: &'a Arc<str>, other: &'a Arc<str>) -> Option<&'a Arc<str>> {
    let covers = |wide: &str, narrow: &str| {
        wide.is_empty() || wide == narrow || wide.strip_prefix('*').is_some_and(|suffix| narrow.ends_with(suffix))
    };
    if covers(one, other) { Some(other) } else { covers(other, one).then_some(one) }
}

/// One route, while its parents are gone through.
struct Attachment<'a> {
    objects: &'a Objects,
    route: &'a Route,
    rules: Vec<Arc<Rule>>,
    /// Several parents may name the same listener, and several listeners the same host.
    listeners: HashSet<(&'a ObjectKey, usize)>,
    hosts: HashSet<(Site, Arc<str>)>,
}

impl<'a> Attachment<'a> {
    fn attach(
        &mut self,
        parent: &Parent,
        gateway: &'a Gateway,
        report: &mut GatewayReport,
        claims: &mut Vec<Claim<'a>>,
    ) -> Result<(), Problem> {
        let route = self.route;
        route.rejected.clone().map_or(Ok(()), Err)?;
        let mut listeners: Vec<(usize, &Listener)> = gateway.listeners.iter().enumerate().collect();
        let mut narrow = |reason, message: &str, keep: &dyn Fn(&Listener) -> bool| {
            listeners.retain(|(_, listener)| keep(listener));
            if listeners.is_empty() { Err(Problem::new(reason, message)) } else { Ok(()) }
        };
        narrow("NoMatchingParent", "The Gateway has no listener of this name and port", &|listener| {
            parent.section.as_ref().is_none_or(|name| *name == listener.name)
                && parent.port.is_none_or(|port| port == listener.port)
        })?;
        narrow("NotAllowedByListeners", "No listener allows routes of this kind and namespace", &|listener| {
            listener.kinds.contains(&route.origin.kind) && self.is_allowed(gateway, listener)
        })?;
        narrow("NoMatchingListenerHostname", "No listener has one of the route's hostnames", &|listener| {
            !self.hosts_at(listener).is_empty()
        })?;
        let places = listeners.iter().map(|(_, listener)| self.hosts_at(listener).len()).sum::<usize>();
        if (self.hosts.len() + places) * self.rules.len() > MOST_CLAIMS {
            let message = format!("Matches times hostnames times listeners exceed {MOST_CLAIMS}. Split the route");
            return Err(Problem::new("UnsupportedValue", message));
        }
        for (index, listener) in listeners {
            report.listeners[index].attached_routes += u32::from(self.listeners.insert((&gateway.meta.key, index)));
            for site in sites(report, listener).into_iter().filter(|_| report.listeners[index].is_served) {
                for host in self.hosts_at(listener) {
                    if self.hosts.insert((site, host.clone())) {
                        claims.extend(self.rules.iter().map(|rule| self.claim(gateway, site, host.clone(), rule)));
                    }
                }
            }
        }
        Ok(())
    }

    fn claim(&self, gateway: &'a Gateway, site: Site, host: Arc<str>, rule: &Arc<Rule>) -> Claim<'a> {
        let used = match self.route.origin.kind {
            Kind::TlsRoute => Use::Passthrough(rule.clone()),
            _ => Use::Http { rule: rule.clone(), redirects_to_https: false },
        };
        Claim { origin: &self.route.origin, since: self.route.meta.created, ..claim(gateway, site, host, used) }
    }

    fn is_allowed(&self, gateway: &Gateway, listener: &Listener) -> bool {
        let (own, all) = (&self.route.meta.key.namespace, &self.objects.namespaces);
        match &listener.namespaces {
            Namespaces::Same => *own == gateway.meta.key.namespace,
            Namespaces::Selected(selector) => {
                match all.binary_search_by(|namespace| namespace.meta.key.name.cmp(own)) {
                    Ok(index) => selector.matches(&all[index].labels),
                    Err(_) => selector.is_everything(),
                }
            }
        }
    }

    fn hosts_at(&self, listener: &Listener) -> Vec<Arc<str>> {
        match self.route.hostnames.as_slice() {
            [] => vec![listener.hostname.clone()],
            all => all.iter().filter_map(|host| intersection(host, &listener.hostname)).cloned().collect(),
        }
    }
}
