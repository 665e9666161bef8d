//! The status of GatewayClasses, Gateways and routes. Each function returns None if the stored one is right.

use std::net::IpAddr;

use keelson_routing::gateway::{GatewayClass, Listener};
use keelson_routing::meta::{Problem, items};
use keelson_routing::plan::{GatewayReport, ListenerReport, RouteReport};
use keelson_routing::route::{Parent, Route};
use keelson_routing::{CONTROLLER, GATEWAY_GROUP};
use serde_json::{Value, json};

use super::conditions::Conditions;
use super::view::View;

/// By the names of Gateway API's conformance suite, sorted.
const FEATURES: [&str; 23] = [
    "GRPCRoute",
    "Gateway",
    "GatewayPort8080",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
    "TLSRoute",
];

fn changed(before: &Value, status: Value) -> Option<Value> {
    let is_same = status.as_object()?.iter().all(|(field, list)| items(&before[field]) == items(list));
    (!is_same).then_some(status)
}

pub fn class(class: &GatewayClass) -> Option<Value> {
    let before = class.status.value();
    let conditions = Conditions { before: &before["conditions"], generation: class.meta.generation };
    let own = conditions.list([conditions.unless("Accepted", class.rejected.as_ref())]);
    // Definitions before 1.4 have no field for the features, so those alone are no reason to write.
    let mut status = changed(&before, json!({ "conditions": own }))?;
    status["supportedFeatures"] = FEATURES.iter().map(|name| json!({ "name": name })).collect();
    Some(status)
}

pub fn gateway(report: &GatewayReport, view: &View) -> Option<Value> {
    let (gateway, before) = (&report.gateway, report.gateway.status.value());
    let pairs = || gateway.listeners.iter().zip(&report.listeners);
    let ports: Vec<u16> = pairs().filter(|(_, own)| own.is_served).map(|(listener, _)| listener.port).collect();
    let addresses: Vec<IpAddr> = match report.service_type {
        Some(_) => report.own_addresses.clone(),
        None => view.addresses(&ports),
    };
    let (mut listeners, mut programmed) = (Vec::new(), 0);
    for (listener, own) in pairs() {
        let stored = items(&before["listeners"]).iter().find(|stored| stored["name"] == listener.name);
        let before = stored.map_or(&Value::Null, |stored| &stored["conditions"]);
        let (status, is_programmed) =
            of_listener(listener, own, view, &Conditions { before, generation: gateway.meta.generation });
        listeners.push(status);
        programmed += usize::from(is_programmed);
    }

    let conditions = Conditions { before: &before["conditions"], generation: gateway.meta.generation };
    let accepted = match &report.rejected {
        None if ports.len() < gateway.listeners.len() => {
            conditions.make("Accepted", !ports.is_empty(), "ListenersNotValid", "See the conditions of the listeners")
        }
        rejected => conditions.unless("Accepted", rejected.as_ref()),
    };
    let missing = if ports.is_empty() {
        Some(Problem::new("Invalid", "The Gateway is not accepted"))
    } else if addresses.is_empty() && report.service_type.is_some() {
        Some(Problem::new("AddressNotAssigned", "The Gateway's Service in kube-system has no address of its own yet"))
    } else if addresses.is_empty() {
        Some(Problem::new("AddressNotAssigned", "No node has opened the Gateway's ports yet"))
    } else {
        (programmed == 0).then(|| Problem::new("Invalid", "No listener is programmed"))
    };
    let own = conditions.list([accepted, conditions.unless("Programmed", missing.as_ref())]);
    let addresses: Vec<Value> =
        addresses.iter().map(|address| json!({ "type": "IPAddress", "value": address })).collect();
    changed(&before, json!({ "addresses": addresses, "conditions": own, "listeners": listeners }))
}

/// And whether it is programmed.
fn of_listener(listener: &Listener, own: &ListenerReport, view: &View, conditions: &Conditions<'_>) -> (Value, bool) {
    let rejected = listener.rejected.clone().or(own.conflict.clone()).or_else(|| view.port_problem(listener.port));
    let faults: Vec<Problem> = own.certificates.iter().filter_map(|secret| view.certificate_problem(secret)).collect();
    let missing = if rejected.is_some() || !own.is_served {
        Some(Problem::new("Invalid", "The listener is not accepted"))
    } else if listener.needs_certificate && faults.len() == own.certificates.len() {
        Some(Problem::new("Invalid", "The listener has no valid certificate"))
    } else {
        (!view.is_open(listener.port)).then(|| Problem::new("Pending", "No node has opened the port yet"))
    };
    let conflicted = match own.conflict.as_ref().filter(|conflict| conflict.reason.ends_with("Conflict")) {
        Some(conflict) => conditions.make("Conflicted", true, conflict.reason, &conflict.message),
        None => conditions.make("Conflicted", false, "NoConflicts", ""),
    };
    let list = conditions.list([
        conditions.unless("Accepted", rejected.as_ref()),
        conditions.unless("ResolvedRefs", own.unresolved.as_ref().or(faults.first())),
        conditions.unless("Programmed", missing.as_ref()),
        conflicted,
    ]);
    let kinds: Vec<Value> =
        listener.kinds.iter().map(|kind| json!({ "group": GATEWAY_GROUP, "kind": kind.name() })).collect();
    let status = json!({ "name": listener.name, "attachedRoutes": own.attached_routes, "supportedKinds": kinds, "conditions": list });
    (status, missing.is_none())
}

/// Without a report, the route has no parent of ours. The entries of other controllers stay as they are.
pub fn route(route: &Route, report: Option<&RouteReport>, view: &View) -> Option<Value> {
    let before = route.status.value();
    let (stored, mut parents): (Vec<Value>, Vec<Value>) =
        items(&before["parents"]).iter().cloned().partition(|entry| entry["controllerName"] == CONTROLLER);
    let mut targets = route.rules.iter().flat_map(|rule| &rule.backends).filter_map(|backend| backend.target.as_ref());
    let unresolved =
        report.and_then(|it| it.unresolved.clone().or_else(|| targets.find_map(|to| view.backend_problem(to))));
    let mut own = Vec::new();
    for (index, rejected) in report.iter().flat_map(|report| &report.parents) {
        let parent = reference(&route.parents[*index]);
        let before =
            stored.iter().find(|entry| entry["parentRef"] == parent).map_or(&Value::Null, |it| &it["conditions"]);
        let conditions = Conditions { before, generation: route.meta.generation };
        let list =
            [conditions.unless("Accepted", rejected.as_ref()), conditions.unless("ResolvedRefs", unresolved.as_ref())];
        own.push(json!({ "parentRef": parent, "controllerName": CONTROLLER, "conditions": conditions.list(list) }));
    }
    (own != stored).then(|| {
        parents.extend(own);
        json!({ "parents": parents })
    })
}

fn reference(parent: &Parent) -> Value {
    let mut reference = json!({ "group": GATEWAY_GROUP, "kind": "Gateway", "name": parent.gateway.name });
    let namespace = parent.names_namespace.then_some(&parent.gateway.namespace);
    for (field, value) in
        [("namespace", json!(namespace)), ("sectionName", json!(parent.section)), ("port", json!(parent.port))]
    {
        if !value.is_null() {
            reference[field] = value;
        }
    }
    reference
}
