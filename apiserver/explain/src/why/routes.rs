//! Ingresses, and the routes and Gateways of Gateway API: backends, parents and classes that are not there.

use std::collections::BTreeSet;

use keelson_objects::meta;
use serde_json::Value;

use super::certificates;
use super::configuration::missing;
use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use super::network::{ADDRESS, port_of};
use crate::fields::Fields;
use crate::objects::{Ref, SECRETS, SERVICES};
use crate::view::Lookup;

pub const GATEWAY_API: &str = "gateway.networking.k8s.io";

pub fn ingress(inquiry: &Inquiry, ingress: &Value) -> Finding {
    let (this, spec) = (Ref::of(ingress), ingress.sub("spec"));
    let absent = |resource, kind, namespace: &str, name: &str| {
        missing(inquiry, resource, Ref::new(kind, namespace, name), &this.to_string())
    };
    let paths = spec.items("rules").iter().flat_map(|rule| rule.sub("http").items("paths"));
    let backends =
        paths.map(|path| path.sub("backend")).chain([spec.sub("defaultBackend")]).map(|backend| backend.sub("service"));
    let port = |backend: &Value| {
        backend
            .sub("port")
            .int("number")
            .map_or_else(|| backend.sub("port").text("name").to_owned(), |number| number.to_string())
    };
    let backends: BTreeSet<(&str, String)> =
        backends.filter(|it| it.is_object()).map(|it| (it.text("name"), port(it))).collect();
    let mut causes = Vec::new();
    for (name, port) in backends {
        causes.extend(of_backend(inquiry, &this, Ref::new("Service", &this.namespace, name), &port));
    }
    for name in spec.items("tls").iter().map(|tls| tls.text("secretName")).filter(|name| !name.is_empty()) {
        causes.extend(
            matches!(inquiry.get(SECRETS, &this.namespace, name), Lookup::Missing)
                .then(|| absent(SECRETS, "Secret", &this.namespace, name)),
        );
    }
    causes.extend(certificates::of_ingress(inquiry, ingress));
    if !ingress.at(&["status", "loadBalancer"]).items("ingress").is_empty() {
        return Finding::new("has an address", causes);
    }
    let (classes, class) = (("networking.k8s.io", "ingressclasses"), spec.text("ingressClassName"));
    if !class.is_empty() && matches!(inquiry.get(classes, "", class), Lookup::Missing) {
        causes.insert(0, absent(classes, "IngressClass", "", class));
    } else if inquiry.age(meta::creation_timestamp(ingress)) >= ADDRESS {
        causes.push(without_controller(ingress));
    }
    Finding::new("has no address from an ingress controller", causes)
}

fn without_controller(ingress: &Value) -> Cause {
    let (this, annotated) = (Ref::of(ingress), meta::annotation(ingress, "kubernetes.io/ingress.class"));
    let class = Some(ingress.sub("spec").text("ingressClassName")).filter(|name| !name.is_empty()).or(annotated);
    let why =
        class.map_or("it names no class, and none is the default".to_owned(), |name| format!("its class is {name}"));
    let message = format!("no ingress controller has given {this} an address: {why}");
    // Some controllers serve an Ingress and write no status.
    Cause::new("NoController", this, message, "set ingressClassName: keelson, or start the controller of its class")
        .advisory(true)
}

fn of_backend(inquiry: &Inquiry, user: &Ref, named: Ref, port: &str) -> Vec<Cause> {
    match inquiry.get(SERVICES, &named.namespace, &named.name) {
        Lookup::Found(service) => match port_of(&service, port) {
            Err(cause) if service.sub("spec").text("type") != "ExternalName" => vec![*cause],
            _ => inquiry.follow(&service).causes,
        },
        Lookup::Missing => vec![missing(inquiry, SERVICES, named, &user.to_string())],
        Lookup::Hidden => {
            inquiry.may_list_or_note(SERVICES, &named.namespace);
            Vec::new()
        }
    }
}

/// Of a route of Gateway API.
pub fn of_backend_references(inquiry: &Inquiry, route: &Value) -> Vec<Cause> {
    let this = Ref::of(route);
    let references = route.sub("spec").items("rules").iter().flat_map(|rule| rule.items("backendRefs"));
    let services =
        references.filter(|it| matches!(it.text("kind"), "" | "Service") && it.int("weight") != Some(0)).map(|it| {
            let namespace = Some(it.text("namespace")).filter(|given| !given.is_empty()).unwrap_or(&this.namespace);
            (Ref::new("Service", namespace, it.text("name")), it.sub("port").to_string())
        });
    BTreeSet::from_iter(services)
        .into_iter()
        .flat_map(|(service, port)| of_backend(inquiry, &this, service, &port))
        .collect()
}

/// A route whose Gateway, or a Gateway whose class, does not exist gets no status from anybody.
pub fn of_parents(inquiry: &Inquiry, object: &Value) -> Vec<Cause> {
    let (this, spec) = (Ref::of(object), object.sub("spec"));
    let gateways = spec.items("parentRefs").iter().filter(|it| matches!(it.text("kind"), "" | "Gateway")).map(|it| {
        let namespace = Some(it.text("namespace")).filter(|given| !given.is_empty()).unwrap_or(&this.namespace);
        ("gateways", Ref::new("Gateway", namespace, it.text("name")))
    });
    let class = Some(spec.text("gatewayClassName")).filter(|name| !name.is_empty());
    let parents = gateways.chain(class.map(|name| ("gatewayclasses", Ref::new("GatewayClass", "", name))));
    let causes =
        parents.flat_map(|(resource, it)| match inquiry.get((GATEWAY_API, resource), &it.namespace, &it.name) {
            Lookup::Missing => vec![missing(inquiry, (GATEWAY_API, resource), it, &this.to_string())],
            Lookup::Found(parent) => inquiry.follow(&parent).causes,
            Lookup::Hidden => Vec::new(),
        });
    causes.collect()
}
