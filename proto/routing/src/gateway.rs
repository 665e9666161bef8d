//! GatewayClasses, Gateways and ReferenceGrants, as far as each can be checked by itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_client::ObjectKey;
use keelson_objects::selector::label::Selector;
use serde::Deserialize;
use serde_json::Value;

use crate::meta::{self, Document, Kind, Meta, Origin, Problem, Status, annotation, items, text};
use crate::{ACME, CONTROLLER, GATEWAY_GROUP, SERVICE_TYPE, cached};

cached!(GatewayClass, Gateway, ReferenceGrant, Namespace);

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct GatewayClass {
    pub meta: Meta,
    pub is_ours: bool,
    /// See [`SERVICE_TYPE`].
    #[serde(skip)]
    pub service_type: Option<&'static str>,
    pub rejected: Option<Problem>,
    pub status: Status,
}

impl From<Document> for GatewayClass {
    fn from(Document { metadata, spec, status, .. }: Document) -> GatewayClass {
        let given = annotation(&metadata, SERVICE_TYPE);
        let service_type = ["ClusterIP", "LoadBalancer"].into_iter().find(|known| Some(*known) == given);
        let rejected = if !spec["parametersRef"].is_null() {
            Some("This controller takes no parameters. Remove parametersRef".to_owned())
        } else {
            (given != service_type).then(|| format!("Set {SERVICE_TYPE} to ClusterIP or LoadBalancer"))
        };
        GatewayClass {
            meta: Meta::from(&metadata),
            is_ours: text(&spec["controllerName"]) == CONTROLLER,
            service_type,
            rejected: rejected.map(|message| Problem::new("InvalidParameters", message)),
            status: Status(status),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct Gateway {
    pub meta: Meta,
    pub origin: Arc<Origin>,
    pub class: String,
    pub listeners: Vec<Listener>,
    pub acme: bool,
    pub status: Status,
    pub(crate) rejected: Option<Problem>,
    pub(crate) shares: Vec<String>,
}

impl From<Document> for Gateway {
    fn from(Document { metadata, spec, status, .. }: Document) -> Gateway {
        let meta = Meta::from(&metadata);
        let rejected = if !spec["infrastructure"]["parametersRef"].is_null() {
            Some(Problem::new("InvalidParameters", "This controller takes no parameters. Remove parametersRef"))
        } else if items(&spec["addresses"]).iter().any(|address| !text(&address["value"]).is_empty()) {
            Some(Problem::new("UnsupportedAddress", "Addresses are assigned. Remove spec.addresses"))
        } else if !spec["tls"]["frontend"].is_null() {
            Some(Problem::new("Invalid", "Client certificates cannot be validated. Remove spec.tls.frontend"))
        } else {
            None
        };
        Gateway {
            origin: Arc::new(Origin { kind: Kind::Gateway, key: meta.key.clone() }),
            class: text(&spec["gatewayClassName"]).to_owned(),
            listeners: items(&spec["listeners"]).iter().map(|it| Listener::read(it, &meta.key.namespace)).collect(),
            acme: annotation(&metadata, ACME) == Some("true"),
            status: Status(status),
            shares: meta::shares(&metadata),
            rejected,
            meta,
        }
    }
}

#[derive(Debug)]
pub struct Listener {
    pub name: String,
    pub port: u16,
    /// Empty for any.
    pub hostname: Arc<str>,
    /// The kinds of routes that it takes.
    pub kinds: Vec<Kind>,
    pub rejected: Option<Problem>,
    pub needs_certificate: bool,
    pub(crate) tls: bool,
    pub(crate) namespaces: Namespaces,
    pub(crate) certificates: Vec<ObjectKey>,
    pub(crate) unresolved: Option<Problem>,
}

#[derive(Debug)]
pub(crate) enum Namespaces {
    Same,
    Selected(Selector),
}

/// A Gateway's author must not take a port of the cluster or of sshd while its owner restarts, nor one of the node ports.
fn is_reserved(port: u16) -> bool {
    matches!(port, 0 | 22 | 2379..=2383 | 2479..=2483 | 2579..=2583 | 2679..=2683 | 6443..=6446 | 9153 | 10248..=10269 | 21100..=27399 | 30000..=32767)
}

impl Listener {
    fn read(listener: &Value, namespace: &str) -> Listener {
        let (protocol, tls) = (text(&listener["protocol"]), &listener["tls"]);
        let port = meta::port(&listener["port"]).unwrap_or_default();
        let rejection = |reason, message: &str| Some(Problem::new(reason, message));
        let (possible, rejected): (&[Kind], _) = match protocol {
            "HTTP" | "HTTPS" => (&[Kind::HttpRoute, Kind::GrpcRoute], None),
            "TLS" if text(&tls["mode"]) == "Passthrough" => (&[Kind::TlsRoute], None),
            "TLS" => (&[], rejection("UnsupportedValue", "Only the mode Passthrough is supported")),
            _ => (&[], rejection("UnsupportedProtocol", "The protocols HTTP, HTTPS and TLS are supported")),
        };
        let reserved = rejection("PortUnavailable", "The port is reserved for the nodes. Choose another");

        let (mut kinds, mut unresolved) = (possible.to_vec(), None);
        let asked = items(&listener["allowedRoutes"]["kinds"]);
        let names = |kind: Kind, asked: &Value| {
            asked["group"].as_str().unwrap_or(GATEWAY_GROUP) == GATEWAY_GROUP && text(&asked["kind"]) == kind.name()
        };
        kinds.retain(|kind| asked.is_empty() || asked.iter().any(|asked| names(*kind, asked)));
        if let Some(other) = asked.iter().find(|asked| !possible.iter().any(|kind| names(*kind, asked))) {
            unresolved = rejection("InvalidRouteKinds", &format!("This listener cannot take {}", other["kind"]));
        }

        let mut certificates = Vec::new();
        if protocol == "HTTPS" {
            let references = items(&tls["certificateRefs"]);
            let secrets = references.iter().filter_map(|reference| core_reference(reference, "Secret", namespace));
            certificates.extend(secrets);
            if certificates.len() < references.len().max(1) {
                unresolved = rejection("InvalidCertificateRef", "certificateRefs must name Secrets");
            }
        }
        let from = &listener["allowedRoutes"]["namespaces"];
        let namespaces = match text(&from["from"]) {
            "All" => Namespaces::Selected(Selector::everything()),
            "Selector" => Namespaces::Selected(Selector::from_value(&from["selector"]).unwrap_or(Selector::nothing())),
            _ => Namespaces::Same,
        };
        Listener {
            name: text(&listener["name"]).to_owned(),
            hostname: text(&listener["hostname"]).into(),
            rejected: rejected.or(reserved.filter(|_| is_reserved(port))),
            needs_certificate: protocol == "HTTPS",
            tls: protocol != "HTTP",
            port,
            kinds,
            namespaces,
            certificates,
            unresolved,
        }
    }
}

/// None if it names another kind than this one of the core group.
pub(crate) fn core_reference(reference: &Value, kind: &str, namespace: &str) -> Option<ObjectKey> {
    let is_of_kind = text(&reference["group"]).is_empty() && reference["kind"].as_str().unwrap_or(kind) == kind;
    is_of_kind.then(|| ObjectKey::new(reference["namespace"].as_str().unwrap_or(namespace), text(&reference["name"])))
}

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct ReferenceGrant {
    pub meta: Meta,
    spec: Value,
}

impl From<Document> for ReferenceGrant {
    fn from(Document { metadata, spec, .. }: Document) -> ReferenceGrant {
        ReferenceGrant { meta: Meta::from(&metadata), spec }
    }
}

impl ReferenceGrant {
    /// `kind` is of the core group.
    pub(crate) fn permits(&self, from: &Origin, kind: &str, to: &ObjectKey) -> bool {
        let is_from = |entry: &Value| {
            entry["group"] == GATEWAY_GROUP
                && entry["kind"] == from.kind.name()
                && entry["namespace"] == *from.key.namespace
        };
        let is_to = |entry: &Value| {
            text(&entry["group"]).is_empty()
                && entry["kind"] == kind
                && entry["name"].as_str().is_none_or(|name| *name == *to.name)
        };
        self.meta.key.namespace == to.namespace
            && items(&self.spec["from"]).iter().any(is_from)
            && items(&self.spec["to"]).iter().any(is_to)
    }
}

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct Namespace {
    pub meta: Meta,
    pub(crate) labels: BTreeMap<String, String>,
}

impl From<Document> for Namespace {
    fn from(Document { metadata, .. }: Document) -> Namespace {
        Namespace { meta: Meta::from(&metadata), labels: metadata.labels.unwrap_or_default() }
    }
}
