//! The names of claims, and which an object makes. They are stored in records, so none may change.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;

use serde_json::{Value, json};

use crate::annotations::{ADDRESSES, POOL};

/// The claim that a Service makes by having the type LoadBalancer.
pub const LOAD_BALANCER: &str = "type LoadBalancer";
/// The claim that a LoadBalancer Service makes when its status has addresses.
pub const ASSIGNED: &str = "assigned";
/// The claim that an Ingress makes when an entry of `spec.tls` has no hosts.
pub const DEFAULT_CERTIFICATE: &str = "default certificate";
/// The claim that a Gateway makes when it asks for certificates.
pub const ACME: &str = "acme";
/// A Service with one of these is not for the node proxy.
pub const FOREIGN_LABELS: [&str; 2] = [
    "service.kubernetes.io/service-proxy-name",
    "service.kubernetes.io/headless",
];

/// The empty name stands for any host.
pub fn host(name: &str) -> String {
    format!("host {name}")
}

/// Returns the name of the claim that an Ingress rule without a host makes to a path.
pub fn path(kind: &str, path: &str) -> String {
    format!("path {kind} {path}")
}

/// For hosts that nobody names. That of an Ingress which names hosts yields to all other rules, so
/// it is another claim.
pub fn default_backend(names_hosts: bool) -> String {
    if names_hosts {
        "last resort"
    } else {
        "default backend"
    }
    .to_owned()
}

/// The annotations that decide which requests an Ingress's paths take.
pub fn matching<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> String {
    let get = |name: &str| annotation(&format!("nginx.ingress.kubernetes.io/{name}"));
    let flags =
        ["use-regex", "ssl-passthrough", "canary"].map(|name| get(name).unwrap_or_default());
    format!(
        "matching {},{}",
        flags.join(","),
        get("rewrite-target").is_some()
    )
}

/// One of the `matches` of a route without hostnames.
pub fn route_match(one: &Value) -> String {
    let parts = [
        &one["path"]["type"],
        &one["path"]["value"],
        &one["method"],
        &one["headers"],
        &one["queryParams"],
    ];
    format!("match {}", json!(parts))
}

pub fn parent(reference: &Value) -> String {
    let parts = ["group", "kind", "namespace", "name", "sectionName", "port"]
        .map(|field| plain(&reference[field]));
    format!("parent {}", parts.join("/"))
}

/// A listener's port, with what it speaks there.
pub fn listener_port(listener: &Value) -> String {
    format!(
        "port {}/{} {}",
        listener["port"],
        text(&listener["protocol"]),
        text(&listener["tls"]["mode"])
    )
}

/// The routes that a listener takes.
pub fn listener_routes(listener: &Value) -> String {
    let parts = ["name", "port", "protocol", "hostname", "allowedRoutes"]
        .map(|field| plain(&listener[field]));
    format!("routes {}", parts.join("/"))
}

/// The ListenerSets that a Gateway takes.
pub fn listener_sets(allowed: &Value) -> String {
    format!("sets {allowed}")
}

/// Returns the name of a Service's claim to a port.
pub fn port(number: impl Display, protocol: Option<&str>) -> String {
    format!("port {number}/{}", protocol.unwrap_or("TCP"))
}

pub fn external_ip(address: IpAddr) -> String {
    format!("externalIP {address}")
}

/// Returns the name of the claim to an address in a Service's status.
pub fn balancer_ip(address: IpAddr) -> String {
    format!("address {address}")
}

pub fn requested_ip(address: &str) -> String {
    format!("loadBalancerIP {address}")
}

/// One that asks for addresses or for a pool.
pub fn annotation(key: &str, value: &str) -> String {
    format!("{key} {value}")
}

/// A Service is served only in the families of its cluster IPs.
pub fn family(address: IpAddr) -> &'static str {
    if address.is_ipv6() {
        "family IPv6"
    } else {
        "family IPv4"
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn plain(value: &Value) -> String {
    if value.is_string() || value.is_null() {
        text(value).to_owned()
    } else {
        value.to_string()
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Service,
    Ingress,
    Gateway,
    Route,
}

impl Kind {
    /// None for the kinds that make no claims.
    pub fn of(object: &Value) -> Option<Kind> {
        let group = text(&object["apiVersion"])
            .rsplit_once('/')
            .map_or("", |(group, _)| group);
        match (group, text(&object["kind"])) {
            ("", "Service") => Some(Kind::Service),
            ("networking.k8s.io", "Ingress") => Some(Kind::Ingress),
            ("gateway.networking.k8s.io", "Gateway" | "ListenerSet") => Some(Kind::Gateway),
            (
                "gateway.networking.k8s.io",
                "HTTPRoute" | "GRPCRoute" | "TLSRoute" | "TCPRoute" | "UDPRoute",
            ) => Some(Kind::Route),
            _ => None,
        }
    }
}

#[derive(Default, PartialEq)]
pub(crate) struct Claims {
    /// What decides whether the object is served at all. When it changes, all claims are made anew:
    /// one that nobody has had to respect must not wake up with an early date.
    pub scope: Value,
    pub names: BTreeSet<String>,
}

impl Claims {
    pub fn of(kind: Kind, object: &Value) -> Claims {
        let (spec, annotations) = (&object["spec"], &object["metadata"]["annotations"]);
        match kind {
            Kind::Service => Claims {
                scope: Value::Null,
                names: of_service(object),
            },
            Kind::Ingress => of_ingress(spec, annotations),
            Kind::Gateway => of_gateway(spec, annotations),
            Kind::Route => Claims {
                scope: Value::Null,
                names: of_route(spec),
            },
        }
    }
}

/// None for what the API server allocates.
fn of_service(service: &Value) -> BTreeSet<String> {
    let (spec, mut names) = (&service["spec"], BTreeSet::new());
    let address = |value: &Value| text(value).parse::<IpAddr>().ok();
    let families: Vec<&str> = items(&spec["clusterIPs"])
        .iter()
        .filter_map(address)
        .map(family)
        .collect();
    if families.is_empty()
        || FOREIGN_LABELS
            .iter()
            .any(|label| service["metadata"]["labels"][label].is_string())
    {
        return names;
    }
    names.extend(
        items(&spec["externalIPs"])
            .iter()
            .filter_map(address)
            .map(external_ip),
    );
    if spec["type"] == "LoadBalancer" {
        let assigned = items(&service["status"]["loadBalancer"]["ingress"]);
        let served = assigned.iter().filter(|entry| entry["ipMode"] != "Proxy");
        names.extend(
            served
                .filter_map(|entry| address(&entry["ip"]))
                .map(balancer_ip),
        );
        names.extend((!assigned.is_empty()).then(|| ASSIGNED.to_owned()));
        names.extend(spec["loadBalancerIP"].as_str().map(requested_ip));
        let annotations = &service["metadata"]["annotations"];
        names.extend(
            ADDRESSES
                .iter()
                .chain(&POOL)
                .filter_map(|key| Some(annotation(key, annotations[key].as_str()?))),
        );
        names.insert(LOAD_BALANCER.to_owned());
    }
    if !names.is_empty() {
        names.extend(
            items(&spec["ports"])
                .iter()
                .map(|it| port(&it["port"], it["protocol"].as_str())),
        );
        names.extend(families.into_iter().map(str::to_owned));
    }
    names
}

fn of_ingress(spec: &Value, annotations: &Value) -> Claims {
    let mut names = BTreeSet::new();
    for rule in items(&spec["rules"])
        .iter()
        .filter(|rule| text(&rule["host"]).is_empty())
    {
        names.extend(
            items(&rule["http"]["paths"])
                .iter()
                .map(|it| path(text(&it["pathType"]), text(&it["path"]))),
        );
    }
    let of_rules = items(&spec["rules"]).iter().map(|rule| &rule["host"]);
    let hosts = of_rules.chain(
        items(&spec["tls"])
            .iter()
            .flat_map(|entry| items(&entry["hosts"])),
    );
    let hosts: Vec<String> = hosts
        .map(text)
        .filter(|name| !name.is_empty())
        .map(host)
        .collect();
    names.extend(
        spec["defaultBackend"]
            .is_object()
            .then(|| default_backend(!hosts.is_empty())),
    );
    if !names.is_empty() {
        names.insert(matching(|name| annotations[name].as_str()));
        let has_default = items(&spec["tls"])
            .iter()
            .any(|entry| items(&entry["hosts"]).is_empty());
        names.extend(has_default.then(|| DEFAULT_CERTIFICATE.to_owned()));
    }
    names.extend(hosts);
    let class = spec["ingressClassName"]
        .as_str()
        .or(annotations["kubernetes.io/ingress.class"].as_str());
    Claims {
        scope: json!(class),
        names,
    }
}

fn of_gateway(spec: &Value, annotations: &Value) -> Claims {
    // A listener for TCP or UDP serves no host. Its hostname must not gain a date by which it could
    // later take another namespace's.
    let of_host = |it: &Value| {
        host(if matches!(text(&it["protocol"]), "TCP" | "UDP") {
            ""
        } else {
            text(&it["hostname"])
        })
    };
    let of_listener = |it: &Value| [of_host(it), listener_port(it), listener_routes(it)];
    let mut names: BTreeSet<String> = items(&spec["listeners"])
        .iter()
        .flat_map(of_listener)
        .collect();
    names.extend(
        (text(&annotations[crate::annotations::ACME]).trim() == "true").then(|| ACME.to_owned()),
    );
    names.extend(spec.get("allowedListeners").map(listener_sets));
    let unsupported = [
        &spec["infrastructure"]["parametersRef"],
        &spec["tls"]["frontend"],
    ];
    Claims {
        scope: json!([
            spec["gatewayClassName"],
            spec["parentRef"],
            spec["addresses"],
            unsupported
        ]),
        names,
    }
}

fn of_route(spec: &Value) -> BTreeSet<String> {
    let mut names: BTreeSet<String> = items(&spec["parentRefs"]).iter().map(parent).collect();
    names.extend(
        items(&spec["hostnames"])
            .iter()
            .map(|name| host(text(name))),
    );
    if items(&spec["hostnames"]).is_empty() {
        names.insert(host(""));
        for rule in items(&spec["rules"]) {
            let matches = Some(items(&rule["matches"]))
                .filter(|all| !all.is_empty())
                .unwrap_or(&[Value::Null]);
            names.extend(matches.iter().map(route_match));
        }
    }
    names
}
