//! The status of GatewayClasses, Gateways, ListenerSets and routes. Each function returns None if
//! the stored one is right.

use std::net::IpAddr;

use keelson_routing::GATEWAY_GROUP;
use keelson_routing::forward::{PortRoute, Transport};
use keelson_routing::gateway::{GatewayClass, Listener};
use keelson_routing::meta::{Meta, Problem, Status, items};
use keelson_routing::plan::{GatewayReport, ListenerReport, PortRouteReport, RouteReport};
use keelson_routing::published::{NAMESPACE, service_name};
use keelson_routing::route::{Parent, Route};
use serde_json::{Value, json};

use super::conditions::{Conditions, entries};
use super::view::View;

/// The supported features, under their names in Gateway API's conformance suite, sorted.
const FEATURES: [&str; 36] = [
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayPort8080",
    "GatewayStaticAddresses",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ListenerSet",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "UDPRoute",
];

fn changed(before: &Value, status: Value) -> Option<Value> {
    let mut fields = status
        .as_object()?
        .iter()
        .map(|(field, value)| (&before[field], value));
    let is_same = fields.all(|(old, new)| {
        items(old) == items(new) && old.as_u64().unwrap_or(0) == new.as_u64().unwrap_or(0)
    });
    (!is_same).then_some(status)
}

pub fn class(class: &GatewayClass) -> Option<Value> {
    let before = class.status.value();
    let conditions = Conditions {
        before: &before["conditions"],
        generation: class.meta.generation,
    };
    let own = conditions.list([conditions.unless("Accepted", class.rejected.as_ref())]);
    let features = Vec::from_iter(FEATURES.iter().map(|name| json!({ "name": name })));
    let mut status = json!({ "conditions": own, "supportedFeatures": features });
    // Definitions before 1.4 have no field for the features, so their absence alone is no reason to
    // write.
    if before["supportedFeatures"].is_null() {
        status = changed(&before, json!({ "conditions": own }))?;
        status["supportedFeatures"] = features.into();
    }
    changed(&before, status)
}

/// `sets` is the number of its ListenerSets that are accepted, or None if the cluster has no such
/// kind.
pub fn gateway(report: &GatewayReport, sets: Option<usize>, view: &View) -> Option<Value> {
    let (gateway, before) = (&report.gateway, report.gateway.status.value());
    let served = gateway
        .listeners
        .iter()
        .zip(&report.listeners)
        .filter(|(_, own)| own.is_served);
    let ports = Vec::from_iter(served.map(|(listener, _)| listener.listener_port()));
    let addresses: Vec<IpAddr> = match report.service_type {
        Some(_) => report.own_addresses.clone(),
        None => view.addresses(&ports),
    };
    let (listeners, programmed) = of_listeners(report, &before, view);
    let conditions = Conditions {
        before: &before["conditions"],
        generation: gateway.meta.generation,
    };
    let accepted = match &report.rejected {
        None if ports.len() < gateway.listeners.len() => conditions.make(
            "Accepted",
            !ports.is_empty(),
            "ListenersNotValid",
            "See the conditions of the listeners",
        ),
        rejected => conditions.unless("Accepted", rejected.as_ref()),
    };
    let missing = if ports.is_empty() {
        Some(Problem::new("Invalid", "The Gateway is not accepted"))
    } else if addresses.is_empty() && !gateway.addresses.is_empty() {
        let message = format!(
            "spec.addresses needs free addresses of a pool, one of each family. The events of the Service {NAMESPACE}/{} say more",
            service_name(&gateway.meta.uid)
        );
        Some(Problem::new("AddressNotUsable", message))
    } else if addresses.is_empty() && report.service_type.is_some() {
        Some(Problem::new(
            "AddressNotAssigned",
            "The Gateway's Service in kube-system has no address of its own yet",
        ))
    } else if addresses.is_empty() {
        Some(Problem::new(
            "AddressNotAssigned",
            "No node has opened the Gateway's ports yet",
        ))
    } else {
        (!programmed).then(|| Problem::new("Invalid", "No listener is programmed"))
    };
    let own = conditions.list([accepted, conditions.unless("Programmed", missing.as_ref())]);
    let addresses: Vec<Value> = addresses
        .iter()
        .map(|address| json!({ "type": "IPAddress", "value": address }))
        .collect();
    let mut status = json!({ "addresses": addresses, "conditions": own, "listeners": listeners });
    if let Some(count) = sets {
        status["attachedListenerSets"] = count.into();
    }
    changed(&before, status)
}

/// Why a ListenerSet is not accepted.
pub fn problem_of_set(report: &GatewayReport, view: &View) -> Option<Problem> {
    let mut listeners = report.gateway.listeners.iter().zip(&report.listeners);
    let has_valid =
        listeners.any(|(listener, own)| own.is_served && !lacks_certificate(listener, own, view));
    let invalid = || Problem::new("ListenersNotValid", "See the conditions of the listeners");
    report
        .rejected
        .clone()
        .or_else(|| (!has_valid).then(invalid))
}

pub fn listener_set(report: &GatewayReport, view: &View) -> Option<Value> {
    let (before, rejected) = (report.gateway.status.value(), problem_of_set(report, view));
    let (listeners, programmed) = of_listeners(report, &before, view);
    let has_address = report.service_type.is_none() || !report.own_addresses.is_empty();
    let pending = (!programmed || !has_address)
        .then(|| Problem::new("Pending", "It waits for an address or a port"));
    let conditions = Conditions {
        before: &before["conditions"],
        generation: report.gateway.meta.generation,
    };
    let accepted = conditions.unless("Accepted", rejected.as_ref());
    let own = conditions.list([
        accepted,
        conditions.unless("Programmed", rejected.or(pending).as_ref()),
    ]);
    changed(
        &before,
        json!({ "conditions": own, "listeners": listeners }),
    )
}

/// And whether any is programmed.
fn of_listeners(report: &GatewayReport, before: &Value, view: &View) -> (Vec<Value>, bool) {
    let (gateway, mut has_programmed) = (&report.gateway, false);
    let all = gateway
        .listeners
        .iter()
        .zip(&report.listeners)
        .map(|(listener, own)| {
            let stored = items(&before["listeners"])
                .iter()
                .find(|stored| stored["name"] == listener.name);
            let before = stored.map_or(&Value::Null, |stored| &stored["conditions"]);
            let conditions = Conditions {
                before,
                generation: gateway.meta.generation,
            };
            let (status, is_programmed) =
                of_listener(listener, own, gateway.parent.is_some(), view, &conditions);
            has_programmed |= is_programmed;
            status
        });
    (all.collect(), has_programmed)
}

fn lacks_certificate(listener: &Listener, own: &ListenerReport, view: &View) -> bool {
    listener.needs_certificate
        && own
            .certificates
            .iter()
            .all(|secret| view.certificate_problem(secret).is_some())
}

/// And whether it is programmed.
fn of_listener(
    listener: &Listener,
    own: &ListenerReport,
    is_of_set: bool,
    view: &View,
    conditions: &Conditions<'_>,
) -> (Value, bool) {
    let port = listener.listener_port();
    let rejected = listener
        .rejected
        .clone()
        .or(own.conflict.clone())
        .or_else(|| view.port_problem(port));
    let fault = own
        .certificates
        .iter()
        .find_map(|secret| view.certificate_problem(secret));
    let missing = if is_of_set && own.conflict.is_some() {
        own.conflict.clone()
    } else if rejected.is_some() || !own.is_served {
        Some(Problem::new("Invalid", "The listener is not accepted"))
    } else if lacks_certificate(listener, own, view) {
        Some(Problem::new(
            "Invalid",
            "The listener has no valid certificate",
        ))
    } else {
        (!view.is_open(port)).then(|| Problem::new("Pending", "No node has opened the port yet"))
    };
    let conflicted = match own
        .conflict
        .as_ref()
        .filter(|conflict| conflict.reason.ends_with("Conflict"))
    {
        Some(conflict) => conditions.make("Conflicted", true, conflict.reason, &conflict.message),
        None => conditions.make("Conflicted", false, "NoConflicts", ""),
    };
    let list = conditions.list([
        conditions.unless("Accepted", rejected.as_ref()),
        conditions.unless("ResolvedRefs", own.unresolved.as_ref().or(fault.as_ref())),
        conditions.unless("Programmed", missing.as_ref()),
        conflicted,
    ]);
    let kinds = listener
        .kinds
        .iter()
        .map(|kind| kind.name())
        .chain(listener.forwards.map(Transport::route_kind));
    let kinds = Vec::from_iter(kinds.map(|kind| json!({ "group": GATEWAY_GROUP, "kind": kind })));
    let status = json!({ "name": listener.name, "attachedRoutes": own.attached_routes, "supportedKinds": kinds, "conditions": list });
    (status, missing.is_none())
}

/// Without a report, the route has no parent of ours.
pub fn route(route: &Route, report: Option<&RouteReport>, view: &View) -> Option<Value> {
    let missing = || {
        route
            .targets()
            .find_map(|target| view.backend_problem(target, Transport::Tcp))
    };
    let unresolved = report.and_then(|it| it.unresolved.clone().or_else(missing));
    of_parents(
        (&route.meta, &route.status),
        &route.parents,
        report.map_or(&[], |it| &it.parents),
        unresolved.as_ref(),
    )
}

/// The same for a TCPRoute or a UDPRoute.
pub fn port_route(
    route: &PortRoute,
    report: Option<&PortRouteReport>,
    view: &View,
) -> Option<Value> {
    let mut targets = route.backends.iter().flat_map(|backend| &backend.target);
    let missing = || targets.find_map(|target| view.backend_problem(target, route.transport));
    let unresolved = report.and_then(|it| it.unresolved.clone().or_else(missing));
    of_parents(
        (&route.meta, &route.status),
        &route.parents,
        report.map_or(&[], |it| &it.parents),
        unresolved.as_ref(),
    )
}

fn of_parents(
    route: (&Meta, &Status),
    parents: &[Parent],
    ours: &[(usize, Option<Problem>)],
    unresolved: Option<&Problem>,
) -> Option<Value> {
    let own = ours
        .iter()
        .map(|(index, rejected)| (reference(&parents[*index]), rejected.as_ref()));
    entries(route, ("parents", "parentRef"), own, unresolved)
}

fn reference(parent: &Parent) -> Value {
    let (kind, name) = parent.written();
    let mut reference = json!({ "group": GATEWAY_GROUP, "kind": kind, "name": name });
    let namespace = parent.names_namespace.then_some(&parent.gateway.namespace);
    for (field, value) in [
        ("namespace", json!(namespace)),
        ("sectionName", json!(parent.section)),
        ("port", json!(parent.port)),
    ] {
        if !value.is_null() {
            reference[field] = value;
        }
    }
    reference
}
