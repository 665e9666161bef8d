//! Hosts and addresses that an object asks for and does not get. The controllers say so in its own status, so nothing of another
//! namespace is read.

use std::collections::BTreeMap;

use keelson_claims::INGRESS_ERROR;
use keelson_claims::reservations::{CONFIG_MAP, Reservations};
use keelson_claims::service::CONFLICT;
use serde_json::Value;

use super::finding::{Cause, Finding};
use super::inquiry::Inquiry;
use crate::fields::Fields;
use crate::objects::{CONFIG_MAPS, NAMESPACES, Ref, condition_if};
use crate::view::Lookup;

/// Adds the conflict to what else was found.
pub fn of_service(service: &Value, mut finding: Finding) -> Finding {
    if let Some(conflict) = condition_if(service, CONFLICT, "True") {
        let this = Ref::of(service);
        let message = format!("{this} does not get all that it asks for: {}", conflict.text("message"));
        // Of a load balancer without an address, that has been said.
        if finding.causes.iter().all(|cause| cause.reason != "NoAddress") {
            finding.causes.insert(0, Cause::new("AddressTaken", this, message, "choose another port or address"));
        }
    }
    finding
}

/// For the reason of the gateway's event: the cause's reason, what is said once the event has expired, and what to do.
fn advice(reason: &str) -> (&'static str, &'static str, &'static str) {
    match reason {
        "HostnameConflict" => (
            "HostTaken",
            "another namespace has one of its hosts",
            "use another host. An administrator sees the owner with kubectl get ingress -A, and can reserve the host for your \
             namespace in the ConfigMap kube-system/reserved-hosts",
        ),
        "PathConflict" => (
            "PathTaken",
            "another namespace has one of its paths",
            "use another path, or have the other Ingress drop it",
        ),
        "PortUnavailable" => (
            "PortTaken",
            "the gateway cannot open port 80 or 443",
            "an administrator sees what has the port in the Node's annotation keelson.dev/gateway-ports",
        ),
        "CertificateFailed" => (
            "NoCertificate",
            "ACME has not issued or renewed a certificate",
            "remove that obstacle, and the order is repeated by itself. An edit of the ConfigMap kube-system/keelson-acme repeats it at once",
        ),
        "NoCertificate" | "InvalidCertificateRef" => (
            "NoCertificate",
            "a host has no usable certificate",
            "name a Secret with a valid tls.crt and tls.key in spec.tls",
        ),
        "UnsupportedProtection" => (
            "Closed",
            "it is closed, because an annotation asks for a protection that the gateway cannot give",
            "protect it another way and remove the annotation, or annotate it with keelson.dev/serve-unprotected=true",
        ),
        "SignOnNotServed" => (
            "Closed",
            "it is closed, because no rule of its host is meant for the path of its auth-url",
            "check the events of the sign-on server's Ingress, or name that server's Service in auth-url",
        ),
        "CanaryNotServed" => (
            "NotServed",
            "it is a canary of no other Ingress",
            "give it the host, the path and the pathType of the Ingress whose requests it is to share",
        ),
        _ => ("NotServed", "the gateway has found a mistake in it, or in a Secret that it names", "correct that"),
    }
}

/// The gateways tell of that themselves, and of its end.
fn refused_destination(inquiry: &Inquiry, ingress: &Value) -> Option<Cause> {
    let (this, events) = (Ref::of(ingress), inquiry.events(ingress));
    let last =
        events.iter().find(|event| matches!(event.text("reason"), "DestinationRefused" | "DestinationAllowed"))?;
    let message = format!("{this} does not get all that it asks for: {}", last.text("message"));
    let next = "name a Service or a host to which the pods of the Ingress's backend may connect";
    (last.text("reason") == "DestinationRefused").then(|| Cause::new("DestinationRefused", this, message, next))
}

pub fn of_ingress(inquiry: &Inquiry, ingress: &Value, mut finding: Finding) -> Finding {
    finding.causes.splice(0..0, refused_destination(inquiry, ingress));
    let addresses = ingress.at(&["status", "loadBalancer"]).items("ingress");
    let mut ports = addresses.iter().flat_map(|address| address.items("ports"));
    let reported = ports.find_map(|port| port.text("error").strip_prefix(INGRESS_ERROR));
    // Without an open port it has no address that could carry the error.
    let Some(reason) = reported.or(addresses.is_empty().then_some("PortUnavailable")) else { return finding };
    let (this, events, (own, general, next)) = (Ref::of(ingress), inquiry.events(ingress), advice(reason));
    let told = events.iter().find(|event| event.text("reason") == reason).map(|event| event.text("message"));
    let is_named = |cause: &Cause| cause.object.kind == "Secret" && reason == "InvalidCertificateRef";
    if (reported.is_some() || told.is_some()) && !finding.causes.iter().any(is_named) {
        let message = format!("{this} does not get all that it asks for: {}", told.unwrap_or(general));
        finding.causes.insert(0, Cause::new(own, this, message, next));
    }
    finding
}

/// Mistakes in the administrator's reservations.
pub fn of_reservations(inquiry: &Inquiry) -> Vec<Cause> {
    let Lookup::Found(config) = inquiry.get(CONFIG_MAPS, "kube-system", CONFIG_MAP) else { return Vec::new() };
    let data: BTreeMap<String, String> = config.entries("data").map(|(key, text)| (key.into(), text.into())).collect();
    let (this, mistake) = (Ref::of(&config), Reservations::parse(&data, &Reservations::default()).1);
    let absent = data.keys().filter(|namespace| matches!(inquiry.get(NAMESPACES, "", namespace), Lookup::Missing));
    let absent = absent.map(|namespace| format!("There is no namespace {namespace}, so nobody can serve its hosts"));
    let cause = |what: String| {
        let next = format!("kubectl edit {}", this.arguments());
        Cause::new("InvalidReservation", this.clone(), format!("{this} has a mistake. {what}"), next).keyed(what)
    };
    mistake.into_iter().chain(absent).map(cause).collect()
}
