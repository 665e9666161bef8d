//! Which Gateways are ours, which of their listeners are served, and what those claim.

use std::net::IpAddr;
use std::sync::Arc;

use keelson_host_claims::Since;

use super::claim::{Claim, Use, order};
use super::ports::{Ports, Wanted};
use super::references::permit;
use super::sets::{self, Member};
use super::{GatewayReport, ListenerReport, Objects, Owners, Plan, routes};
use crate::addresses;
use crate::gateway::{Gateway, Listener, PortProtocol};
use crate::meta::Problem;
use crate::table::Frontend;
use crate::unsupported::UNSUPPORTED;

pub(super) fn add<'a>(
    objects: &'a Objects,
    before: &Owners,
    plan: &mut Plan,
    claims: &mut Vec<Claim<'a>>,
) {
    let mut gateways = Vec::from_iter(
        objects
            .gateways
            .iter()
            .filter(|gateway| gateway.parent.is_none()),
    );
    gateways.sort_by_key(|gateway| gateway.meta.created);
    let mut members = Vec::new();
    for gateway in gateways {
        if let Some(report) = report(objects, gateway) {
            members.push(Member {
                gateway,
                report,
                parent: members.len(),
                admitted: Since::default(),
            });
        }
    }
    sets::add(objects, &mut members);
    let validate_clients = Vec::from_iter(
        members
            .iter()
            .map(|member| member.gateway.validates_clients),
    );
    for Member {
        gateway,
        report,
        parent,
        ..
    } in &mut members
    {
        let resolved = gateway
            .listeners
            .iter()
            .map(|it| resolve(objects, gateway, it, validate_clients[*parent]));
        report.listeners = resolved.collect();
    }
    sets::report_conflicts(&mut members);
    let wanted = members.iter().flat_map(|member| {
        member
            .candidates()
            .map(|(_, listener)| wanted(member, listener))
    });
    let ports = Ports::decide(&Vec::from_iter(wanted), before, plan);
    for member in &mut members {
        for (index, listener) in Vec::from_iter(member.candidates()) {
            let conflict = ports.problem(&self::wanted(member, listener));
            let own = &mut member.report.listeners[index];
            (own.is_served, own.conflict) = (conflict.is_none(), conflict);
        }
        add_claims(member, plan, claims);
    }
    let parents = members.into_iter().map(
        |Member {
             gateway,
             report,
             admitted,
             ..
         }| {
            plan.gateways.push(report);
            (gateway, admitted)
        },
    );
    routes::add(objects, &Vec::from_iter(parents), plan, claims);
}

/// None for a Gateway of another controller.
fn report(objects: &Objects, gateway: &Arc<Gateway>) -> Option<GatewayReport> {
    let class = objects
        .gateway_classes
        .iter()
        .find(|class| class.is_ours && *class.meta.key.name == *gateway.class)?;
    let asks = !gateway.addresses.is_empty();
    // An administrator has kept this class within the cluster.
    let unsupported = (asks && class.service_type == Some("ClusterIP")).then(|| {
        Problem::new(
            "UnsupportedAddress",
            "This class assigns cluster IPs. Remove spec.addresses, or choose another",
        )
    });
    let service_type = class.service_type.or(asks.then_some("LoadBalancer"));
    Some(GatewayReport {
        gateway: gateway.clone(),
        rejected: class
            .rejected
            .clone()
            .or_else(|| gateway.rejected.clone())
            .or(unsupported),
        own_addresses: service_type
            .map(|kind| own_addresses(objects, gateway, kind))
            .unwrap_or_default(),
        listeners: Vec::new(),
        service_type,
    })
}

fn wanted<'a>(member: &Member<'a>, listener: &'a Listener) -> Wanted<'a> {
    let (is_shared, since) = (
        member.report.service_type.is_none(),
        listener.port_since.and(member.admitted),
    );
    Wanted {
        listener,
        gateway: member.gateway,
        is_shared,
        since,
    }
}

fn add_claims<'a>(member: &Member<'a>, plan: &mut Plan, claims: &mut Vec<Claim<'a>>) {
    let Member {
        gateway,
        report,
        admitted,
        ..
    } = member;
    let all = gateway.listeners.iter().zip(&report.listeners);
    for (listener, own) in
        all.filter(|(listener, _)| report.rejected.is_none() && !listener.protocol.is_forwarded())
    {
        for site in report.sites(listener) {
            let mut add = |since: Since, used| {
                let since = since.and(listener.host_since).and(*admitted);
                claims.push(Claim::of_gateway(
                    gateway,
                    site,
                    listener.hostname.clone(),
                    since,
                    used,
                ));
            };
            // Also while it is not served, so that nobody comes to rely on a host that it may take
            // by its date.
            if !listener.hostname.is_empty() {
                add(Since::default(), Use::Name);
            }
            if !own.is_served {
                continue;
            }
            let tls = listener.protocol == PortProtocol::Tls;
            plan.table
                .frontends
                .entry(site)
                .or_insert_with(|| Frontend {
                    tls,
                    ..Frontend::default()
                });
            for secret in &own.certificates {
                add(listener.port_since, Use::Certificate(secret.clone()));
                if let Some(order) = order(&listener.hostname, secret, &gateway.meta.key.namespace)
                    .filter(|_| gateway.acme)
                {
                    add(listener.port_since.and(gateway.acme_since), order);
                }
            }
        }
    }
}

fn own_addresses(objects: &Objects, gateway: &Gateway, service_type: &str) -> Vec<IpAddr> {
    let Some(service) = addresses::service_of(&gateway.meta, &objects.services) else {
        return Vec::new();
    };
    let mut assigned: Vec<IpAddr> = match service_type {
        "LoadBalancer" => addresses::assigned(service).collect(),
        _ => addresses::cluster_ips(service).collect(),
    };
    assigned.retain(|address| !objects.node_addresses.contains(address));
    match &gateway.addresses {
        asked if asked.is_empty() => assigned,
        asked if asked.iter().all(|address| assigned.contains(address)) => asked.clone(),
        _ => Vec::new(),
    }
}

fn resolve(
    objects: &Objects,
    gateway: &Gateway,
    listener: &Listener,
    validates_clients: bool,
) -> ListenerReport {
    let mut report = ListenerReport {
        unresolved: listener.unresolved.clone(),
        ..ListenerReport::default()
    };
    for secret in &listener.certificates {
        match permit(
            objects,
            (gateway.kind(), &gateway.meta.key.namespace),
            "Secret",
            secret,
        ) {
            Ok(()) => report.certificates.push(secret.clone()),
            Err(problem) => report.unresolved = Some(problem),
        }
    }
    // Such a listener keeps its port, hosts and routes, so that their requests fall to no other.
    let message = "Client certificates cannot be validated. All requests get an error until the Gateway has no spec.tls.frontend";
    let of_clients = (validates_clients && listener.needs_certificate)
        .then(|| Problem::new(UNSUPPORTED, message));
    report.unresolved = of_clients
        .or_else(|| listener.closed.clone())
        .or(report.unresolved);
    report
}
