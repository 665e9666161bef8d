//! Ingresses, and the routes and Gateways of Gateway API: backends, parents, classes, hosts and
//! certificates.

mod responses;

use keelson_host_claims::INGRESS_ERROR;
use keelson_host_claims::reservations::{CONFIG_MAP, Reservations};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

use super::network;
use super::network::ports;
use crate::why::prelude::*;

pub fn ingress(inquiry: &Inquiry, ingress: &Route) -> Finding {
    let mut problems = of_backends(inquiry, ingress);
    for tls in ingress
        .tls()
        .iter()
        .filter(|tls| !tls.secret_name.is_empty())
    {
        problems.extend(inquiry.if_missing(SECRETS, &ingress.namespace, &tls.secret_name, ingress));
        problems.extend(certificate(inquiry, ingress, tls));
    }
    let has_address = !ingress.status.load_balancer.ingress.is_empty();
    let (class, events) = (
        non_empty(&ingress.spec.ingress_class_name),
        inquiry.events(ingress),
    );
    let unserved = unserved(
        ingress,
        &events,
        problems
            .iter()
            .any(|problem| problem.object.kind == "Secret"),
    );
    match class.and_then(|class| {
        inquiry.if_missing(("networking.k8s.io", "ingressclasses"), "", class, ingress)
    }) {
        Some(missing) if !has_address => problems.insert(0, missing),
        None if !has_address
            && unserved.is_none()
            && inquiry.age(ingress.created) >= network::ADDRESS =>
        {
            let class = class.or(ingress.annotation("kubernetes.io/ingress.class"));
            problems.push(NoController(class.map(str::to_owned)).of(ingress));
        }
        _ => {}
    }
    let destination = events
        .iter()
        .find(|it| matches!(&*it.reason, "DestinationRefused" | "DestinationAllowed"));
    let refused = destination
        .filter(|it| it.reason == "DestinationRefused")
        .map(|it| it.message.clone());
    problems.splice(
        ..0,
        unserved
            .into_iter()
            .chain(refused.map(DestinationRefused))
            .map(|cause| cause.of(ingress)),
    );
    problems.extend(responses::of_route(inquiry, ingress, !problems.is_empty()));
    if has_address && inquiry.is_asked() {
        network::host_firewall::note_gateway_port(
            inquiry,
            if ingress.tls().is_empty() { 80 } else { 443 },
        );
    }
    Finding::new(
        if has_address {
            "has an address"
        } else {
            "has no address from an ingress controller"
        },
        problems,
    )
}

/// The controllers say in an Ingress's own status what it does not get, so nothing of another
/// namespace is read.
fn unserved(ingress: &Route, events: &[Event], has_bad_secret: bool) -> Option<RouteCause> {
    let event = |reason| {
        events
            .iter()
            .find(|event| event.reason == reason)
            .map(|event| event.message.clone())
    };
    // It has no address that could carry the error.
    if ingress.status.load_balancer.ingress.is_empty() {
        let port_taken = || Some(PortTaken(Some(event("PortUnavailable")?)));
        return event("AddressNotAssigned")
            .map(ClassWithoutAddress)
            .or_else(port_taken);
    }
    let reason = ingress
        .port_errors()
        .find_map(|error| error.strip_prefix(INGRESS_ERROR))?;
    let cause = match reason {
        "HostnameConflict" => HostTaken,
        "PathConflict" => PathTaken,
        "PortUnavailable" => PortTaken,
        "CertificateFailed" => OrderFailed,
        "InvalidCertificateRef" if has_bad_secret => return None,
        "NoCertificate" | "InvalidCertificateRef" => NoCertificate,
        "UnsupportedProtection" => UnsupportedProtection,
        "SignOnNotServed" => SignOnNotServed,
        "CanaryNotServed" => CanaryAlone,
        _ => NotServed,
    };
    Some(cause(event(reason)))
}

fn of_backends(inquiry: &Inquiry, route: &Route) -> Vec<Problem> {
    let backends = route.backends().into_iter();
    let problems = backends.flat_map(|(namespace, name, port)| {
        match inquiry.lookup::<Service>(SERVICES, namespace, name) {
            Lookup::Found(it) if it.lacks_port(&port) => {
                vec![ports::no_such_port(&it, &port)]
            }
            Lookup::Hidden if !inquiry.may_list_or_note(SERVICES, namespace) => Vec::new(),
            _ => inquiry.follow_named(SERVICES, namespace, name, route),
        }
    });
    problems.collect()
}

/// Adds to what the object's conditions say. A route without its Gateway, or a Gateway without its
/// class, gets none from anybody.
pub fn gateway_api(inquiry: &Inquiry, route: &Route, mut finding: Finding) -> Finding {
    let (problems, within) = (&mut finding.problems, |given| {
        non_empty(given).unwrap_or(&route.namespace)
    });
    if problems.is_empty() {
        let gateways = route
            .spec
            .parent_refs
            .iter()
            .filter(|parent| matches!(&*parent.kind, "" | "Gateway"));
        let class =
            non_empty(&route.spec.gateway_class_name).map(|name| ("gatewayclasses", "", name));
        for (resource, namespace, name) in gateways
            .map(|it| ("gateways", within(&it.namespace), &*it.name))
            .chain(class)
        {
            problems.extend(inquiry.follow_named((GATEWAY_API, resource), namespace, name, route));
        }
    }
    if problems.is_empty() {
        *problems = of_backends(inquiry, route);
    }
    if route.kind.ends_with("Route") {
        problems.extend(responses::of_route(inquiry, route, !problems.is_empty()));
    }
    finding
}

/// A wildcard stands for one label.
fn covers(name: &str, host: &str) -> bool {
    name == host
        || name
            .strip_prefix("*.")
            .is_some_and(|parent| host.split_once('.').is_some_and(|it| it.1 == parent))
}

/// Finds a certificate that the gateway serves, and that clients reject.
fn certificate(inquiry: &Inquiry, ingress: &Route, tls: &Tls) -> Option<Problem> {
    let secret: Config = inquiry
        .lookup(SECRETS, &ingress.namespace, &tls.secret_name)
        .found()?;
    let (_, pem) = parse_x509_pem(secret.text("tls.crt")?.as_bytes()).ok()?;
    let certificate = pem.parse_x509().ok()?;
    if let overdue @ 1.. = inquiry.now.as_second() - certificate.validity().not_after.timestamp() {
        return Some(CertificateExpired(ingress.to_ref(), Age(overdue)).of(&secret));
    }
    let names = certificate
        .subject_alternative_name()
        .ok()?
        .map_or(&[][..], |it| &it.value.general_names)
        .iter();
    let names = names.filter_map(|it| {
        if let GeneralName::DNSName(name) = it {
            Some(name.to_lowercase())
        } else {
            None
        }
    });
    if let Some(host) = tls
        .hosts
        .iter()
        .find(|host| !names.clone().any(|name| covers(&name, host)))
    {
        return Some(
            CertificateMismatch(ingress.to_ref(), host.clone(), names.collect()).of(&secret),
        );
    }
    let is_served = |host: &String| {
        ingress
            .hosts()
            .any(|own| own.is_empty() || covers(host, own) || covers(own, host))
    };
    let cause = HostsDiffer(List::if_any(&tls.hosts)?, List::if_any(ingress.hosts())?);
    (!tls.hosts.iter().any(is_served)).then(|| cause.of(ingress))
}

/// Finds the mistakes in the administrator's reservations of hosts.
pub fn reservations(inquiry: &Inquiry) -> Vec<Problem> {
    let config: Config = inquiry
        .lookup(CONFIG_MAPS, "kube-system", CONFIG_MAP)
        .found()
        .unwrap_or_default();
    let (_, mistake) = Reservations::parse(&config.data, &Reservations::default());
    let absent = config
        .keys()
        .filter(|namespace| matches!(inquiry.entry(NAMESPACES, "", namespace), Lookup::Missing));
    let absent = absent.map(|namespace| {
        ReservedForNobody(namespace.into())
            .of(&config)
            .keyed(namespace)
    });
    mistake
        .into_iter()
        .map(|mistake| InvalidReservation(mistake).of(&config))
        .chain(absent)
        .collect()
}
