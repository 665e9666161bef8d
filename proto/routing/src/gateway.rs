//! GatewayClasses, Gateways, ListenerSets and ReferenceGrants, as far as each can be checked by
//! itself.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::ObjectKey;
use keelson_host_claims::{Record, Since, names};
use keelson_objects::selector::label::Selector;
use serde::Deserialize;
use serde_json::Value;

use crate::meta::{self, Document, Kind, Meta, Origin, Problem, Status, annotation, items, text};
use crate::transport::{ListenerPort, Transport};
use crate::{ACME, CONTROLLER, GATEWAY_GROUP, SERVICE_TYPE, cached, unsupported};

cached!(GatewayClass, Gateway, ReferenceGrant, Namespace);

pub(crate) const LISTENER_SET: &str = "ListenerSet";
/// Origins and the parents of routes name a ListenerSet with this before its name. No Gateway's
/// name has a slash.
pub(crate) const SET_PREFIX: &str = "listenerset/";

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
    fn from(
        Document {
            metadata,
            spec,
            status,
            ..
        }: Document,
    ) -> GatewayClass {
        let given = annotation(&metadata, SERVICE_TYPE);
        let service_type = ["ClusterIP", "LoadBalancer"]
            .into_iter()
            .find(|known| Some(*known) == given);
        let rejected = if !spec["parametersRef"].is_null() {
            Some("This controller takes no parameters. Remove parametersRef".to_owned())
        } else {
            (given != service_type)
                .then(|| format!("Set {SERVICE_TYPE} to ClusterIP or LoadBalancer"))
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

/// A ListenerSet is read as a Gateway that has a parent instead of a class.
#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct Gateway {
    pub meta: Meta,
    pub origin: Arc<Origin>,
    pub class: String,
    pub listeners: Vec<Listener>,
    pub acme: bool,
    /// It asks cert-manager for its certificates.
    pub names_issuer: bool,
    /// The Gateway of a ListenerSet.
    pub parent: Option<ObjectKey>,
    /// The addresses that the Gateway requests.
    pub addresses: Vec<IpAddr>,
    /// What it is served without.
    pub ignored: Vec<Problem>,
    /// See [`crate::addresses::EXCLUSIVE`].
    pub exclusive: Option<bool>,
    pub status: Status,
    pub(crate) rejected: Option<Problem>,
    /// It has `spec.tls.frontend`, which holds for the listeners of its ListenerSets too.
    pub(crate) validates_clients: bool,
    pub(crate) shares: Arc<[String]>,
    pub(crate) acme_since: Since,
    /// From where it takes ListenerSets, and since when.
    pub(crate) sets: Option<(Namespaces, Since)>,
}

impl From<Document> for Gateway {
    fn from(
        Document {
            kind,
            metadata,
            spec,
            status,
        }: Document,
    ) -> Gateway {
        let (meta, record) = (Meta::from(&metadata), Record::of(&metadata));
        let (namespace, addresses) = (&*meta.key.namespace, addresses(&spec["addresses"]));
        let rejected = if !spec["infrastructure"]["parametersRef"].is_null() {
            Some(Problem::new(
                "InvalidParameters",
                "This controller takes no parameters. Remove parametersRef",
            ))
        } else if addresses.is_none() {
            Some(Problem::new(
                "UnsupportedAddress",
                "spec.addresses can have only IP addresses",
            ))
        } else {
            None
        };
        let ignored = [
            (
                &spec["infrastructure"]["annotations"],
                "spec.infrastructure is ignored. For an address, use spec.addresses",
            ),
            (
                &spec["tls"]["backend"],
                "spec.tls.backend is ignored, so backends get no client certificate",
            ),
        ];
        let parent = (kind == LISTENER_SET).then(|| parent_of_set(&spec["parentRef"], namespace));
        let prefix = if parent.is_some() { SET_PREFIX } else { "" };
        let key = ObjectKey::new(namespace, &format!("{prefix}{}", meta.key.name));
        let allowed = &spec["allowedListeners"];
        Gateway {
            origin: Arc::new(Origin {
                kind: Kind::Gateway,
                key,
            }),
            class: text(&spec["gatewayClassName"]).to_owned(),
            listeners: items(&spec["listeners"])
                .iter()
                .map(|it| Listener::read(it, &metadata, &record))
                .collect(),
            acme: annotation(&metadata, ACME) == Some("true"),
            status: Status(status),
            names_issuer: meta::names_issuer(&metadata),
            addresses: addresses.unwrap_or_default(),
            ignored: (ignored.into_iter().filter(|(value, _)| !value.is_null()))
                .map(|(_, message)| Problem::new("UnsupportedValue", message))
                .collect(),
            exclusive: crate::addresses::exclusive_setting(&metadata),
            shares: meta::shares(&metadata),
            acme_since: record.since(names::ACME),
            sets: Namespaces::read(&allowed["namespaces"])
                .map(|it| (it, record.since(&names::listener_sets(allowed)))),
            validates_clients: !spec["tls"]["frontend"].is_null(),
            parent,
            rejected,
            meta,
        }
    }
}

impl Gateway {
    pub(crate) fn kind(&self) -> &'static str {
        if self.parent.is_some() {
            LISTENER_SET
        } else {
            Kind::Gateway.name()
        }
    }

    pub fn reference(&self) -> ObjectReference {
        self.meta.reference_as(self.kind())
    }
}

/// None if one is of another type. An entry without a value asks for any address.
fn addresses(list: &Value) -> Option<Vec<IpAddr>> {
    let given = items(list)
        .iter()
        .filter(|address| !text(&address["value"]).is_empty());
    let is_ip = |address: &Value| {
        address["type"]
            .as_str()
            .is_none_or(|kind| kind == "IPAddress")
    };
    given
        .map(|address| {
            text(&address["value"])
                .parse()
                .ok()
                .filter(|_| is_ip(address))
        })
        .collect()
}

/// No Gateway has the empty name, which stands for a parent of another kind.
fn parent_of_set(reference: &Value, namespace: &str) -> ObjectKey {
    let is_gateway = reference["group"].as_str().unwrap_or(GATEWAY_GROUP) == GATEWAY_GROUP
        && reference["kind"].as_str().unwrap_or("Gateway") == "Gateway";
    let name = if is_gateway {
        text(&reference["name"])
    } else {
        ""
    };
    ObjectKey::new(reference["namespace"].as_str().unwrap_or(namespace), name)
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
    /// Whether it takes TCPRoutes or UDPRoutes.
    pub forwards: Option<Transport>,
    pub(crate) protocol: PortProtocol,
    /// When it claimed its hostname, its port with its protocol, and the routes that it takes.
    pub(crate) host_since: Since,
    pub(crate) port_since: Since,
    pub(crate) routes_since: Since,
    pub(crate) namespaces: Namespaces,
    pub(crate) certificates: Vec<ObjectKey>,
    pub(crate) unresolved: Option<Problem>,
    /// A protection that it or its Gateway asks another controller for.
    pub(crate) closed: Option<Problem>,
}

/// What listeners must agree on to share a port. HTTPS is TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PortProtocol {
    Http,
    Tls,
    Forwarded(Transport),
}

impl PortProtocol {
    pub fn name(self) -> &'static str {
        match self {
            PortProtocol::Http => "HTTP",
            PortProtocol::Tls => "TLS",
            PortProtocol::Forwarded(transport) => transport.name(),
        }
    }

    pub fn is_forwarded(self) -> bool {
        matches!(self, PortProtocol::Forwarded(_))
    }
}

#[derive(Debug)]
pub(crate) enum Namespaces {
    Same,
    Selected(Selector),
}

impl Namespaces {
    /// None if it names none.
    fn read(from: &Value) -> Option<Namespaces> {
        Some(match text(&from["from"]) {
            "Same" => Namespaces::Same,
            "All" => Namespaces::Selected(Selector::everything()),
            "Selector" => Namespaces::Selected(
                Selector::from_value(&from["selector"]).unwrap_or(Selector::nothing()),
            ),
            _ => return None,
        })
    }

    /// `own` is that of the Gateway, and `all` are in the order of their names.
    pub fn include(&self, namespace: &str, own: &str, all: &[Arc<Namespace>]) -> bool {
        match self {
            Namespaces::Same => namespace == own,
            Namespaces::Selected(selector) => {
                match all.binary_search_by(|it| (*it.meta.key.name).cmp(namespace)) {
                    Ok(index) => selector.matches(&all[index].labels),
                    Err(_) => selector.is_everything(),
                }
            }
        }
    }
}

/// A Gateway's author must not take a port of the cluster, of sshd or of a DHCP client while its
/// owner restarts, nor a node port.
fn is_reserved(port: u16, protocol: PortProtocol) -> bool {
    matches!(port, 0 | 22 | 2379..=2383 | 2479..=2483 | 2579..=2583 | 2679..=2683 | 6443..=6446 | 9153 | 10248..=10269 | 21100..=27399 | 30000..=32767)
        || (protocol == PortProtocol::Forwarded(Transport::Udp) && matches!(port, 68 | 546 | 4790))
}

impl Listener {
    fn read(listener: &Value, metadata: &ObjectMeta, record: &Record) -> Listener {
        let (written, tls) = (text(&listener["protocol"]), &listener["tls"]);
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        // Options are written as annotations are.
        let options = BTreeMap::<String, String>::deserialize(&tls["options"]).unwrap_or_default();
        let closed = unsupported::protection(metadata.annotations.iter().flatten().chain(&options));
        let port = meta::port(&listener["port"]).unwrap_or_default();
        let rejection = |reason, message: &str| Some(Problem::new(reason, message));
        let transport = Transport::named(written);
        let (possible, rejected): (&[Kind], _) = match written {
            "HTTP" | "HTTPS" => (&[Kind::HttpRoute, Kind::GrpcRoute], None),
            "TLS" if text(&tls["mode"]) == "Passthrough" => (&[Kind::TlsRoute], None),
            "TLS" => (
                &[],
                rejection("UnsupportedValue", "Only the mode Passthrough is supported"),
            ),
            _ if transport.is_some() => (&[], None),
            _ => (
                &[],
                rejection(
                    "UnsupportedProtocol",
                    "The protocols HTTP, HTTPS, TLS, TCP and UDP are supported",
                ),
            ),
        };
        let of_hosts = if written == "HTTP" {
            PortProtocol::Http
        } else {
            PortProtocol::Tls
        };
        let protocol = transport.map_or(of_hosts, PortProtocol::Forwarded);
        let reserved = rejection(
            "PortUnavailable",
            "The port is reserved for the nodes. Choose another",
        );

        let (asked, mut unresolved) = (items(&listener["allowedRoutes"]["kinds"]), None);
        let names = |kind: &str, asked: &Value| {
            asked["group"].as_str().unwrap_or(GATEWAY_GROUP) == GATEWAY_GROUP
                && text(&asked["kind"]) == kind
        };
        let is_asked =
            |kind: &str| asked.is_empty() || asked.iter().any(|asked| names(kind, asked));
        let all = Vec::from_iter(
            possible
                .iter()
                .map(|kind| kind.name())
                .chain(transport.map(Transport::route_kind)),
        );
        if let Some(other) = asked
            .iter()
            .find(|asked| !all.iter().any(|kind| names(kind, asked)))
        {
            unresolved = rejection(
                "InvalidRouteKinds",
                &format!("This listener cannot take {}", other["kind"]),
            );
        }

        let mut certificates = Vec::new();
        if written == "HTTPS" {
            let references = items(&tls["certificateRefs"]);
            let secrets = references
                .iter()
                .filter_map(|reference| core_reference(reference, "Secret", namespace));
            certificates.extend(secrets);
            if certificates.len() < references.len().max(1) {
                unresolved =
                    rejection("InvalidCertificateRef", "certificateRefs must name Secrets");
            }
        }
        let hostname = if transport.is_some() {
            ""
        } else {
            text(&listener["hostname"])
        };
        Listener {
            name: text(&listener["name"]).to_owned(),
            hostname: hostname.into(),
            kinds: possible
                .iter()
                .copied()
                .filter(|kind| is_asked(kind.name()))
                .collect(),
            forwards: transport.filter(|transport| is_asked(transport.route_kind())),
            rejected: rejected.or(reserved.filter(|_| is_reserved(port, protocol))),
            needs_certificate: written == "HTTPS",
            host_since: record.since(&names::host(hostname)),
            port_since: record.since(&names::listener_port(listener)),
            routes_since: record.since(&names::listener_routes(listener)),
            namespaces: Namespaces::read(&listener["allowedRoutes"]["namespaces"])
                .unwrap_or(Namespaces::Same),
            port,
            protocol,
            certificates,
            unresolved,
            closed: closed.filter(|_| transport.is_none()),
        }
    }

    pub fn listener_port(&self) -> ListenerPort {
        let is_udp = self.protocol == PortProtocol::Forwarded(Transport::Udp);
        (
            if is_udp {
                Transport::Udp
            } else {
                Transport::Tcp
            },
            self.port,
        )
    }
}

/// None if it names another kind than this one of the core group.
pub(crate) fn core_reference(reference: &Value, kind: &str, namespace: &str) -> Option<ObjectKey> {
    let is_of_kind =
        text(&reference["group"]).is_empty() && reference["kind"].as_str().unwrap_or(kind) == kind;
    is_of_kind.then(|| {
        ObjectKey::new(
            reference["namespace"].as_str().unwrap_or(namespace),
            text(&reference["name"]),
        )
    })
}

#[derive(Debug, Deserialize)]
#[serde(from = "Document")]
pub struct ReferenceGrant {
    pub meta: Meta,
    spec: Value,
}

impl From<Document> for ReferenceGrant {
    fn from(Document { metadata, spec, .. }: Document) -> ReferenceGrant {
        ReferenceGrant {
            meta: Meta::from(&metadata),
            spec,
        }
    }
}

impl ReferenceGrant {
    /// `kind` is of the core group.
    pub(crate) fn permits(
        &self,
        (from_kind, namespace): (&str, &str),
        kind: &str,
        to: &ObjectKey,
    ) -> bool {
        let is_from = |entry: &Value| {
            entry["group"] == GATEWAY_GROUP
                && entry["kind"] == from_kind
                && entry["namespace"] == namespace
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
        Namespace {
            meta: Meta::from(&metadata),
            labels: metadata.labels.unwrap_or_default(),
        }
    }
}
