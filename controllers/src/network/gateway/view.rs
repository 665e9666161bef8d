//! What a round knows beside the plan: the nodes' ports, Services and Secrets.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};
use keelson_client::ObjectKey;
use keelson_client::informer::Snapshot;
use keelson_formats::family::Family;
use keelson_objects::virtual_ips::EXCLUDED_LABEL;
use keelson_routing::backend_tls::CaSource;
use keelson_routing::forward::{ListenerPort, Transport};
use keelson_routing::meta::Problem;
use keelson_routing::published::{self, AllPorts, OPEN};
use keelson_routing::rule::{Port, Target};
use keelson_routing::unsupported;

use super::bodies::Loaded;
use super::secrets::{Authorities, ConfigMap, Secret};
use crate::objects::{meta, nodes};

/// As many as a Gateway's status may have.
const MAX_ADDRESSES: usize = 16;
pub const INGRESS_PORTS: [ListenerPort; 2] = [(Transport::Tcp, 80), (Transport::Tcp, 443)];

/// A Ready node whose gateway has been asked for ports.
#[derive(Debug, PartialEq, Eq)]
pub struct Offer {
    pub node: String,
    /// One for each address family, the primary one first. Never empty.
    pub internal: Vec<IpAddr>,
    /// Empty if it takes no traffic from outside.
    pub external: Vec<IpAddr>,
    pub ports: AllPorts,
}

impl Offer {
    pub fn of(node: &Node) -> Option<Offer> {
        let ports = Some(published::all_ports_of(node))
            .filter(|ports| !ports.is_empty() && nodes::is_ready(node))?;
        let mut own = keelson_client::cloud::node_ips(node).into_iter();
        let primary = own.next()?;
        let secondary = own.find(|address| address.is_ipv6() != primary.is_ipv6());
        let internal: Vec<IpAddr> = [primary].into_iter().chain(secondary).collect();
        let outside = |own: &IpAddr| nodes::address_for_clients(node, Family::of(*own));
        let is_excluded = meta::label(&node.metadata, EXCLUDED_LABEL).is_some();
        let external = internal
            .iter()
            .filter(|_| !is_excluded)
            .filter_map(outside)
            .collect();
        Some(Offer {
            node: meta::name(&node.metadata).to_owned(),
            internal,
            external,
            ports,
        })
    }

    pub fn serves(&self, port: ListenerPort) -> bool {
        self.ports.get(&port).is_some_and(|state| state == OPEN)
    }
}

pub struct View {
    /// A node has a cloud provider.
    pub has_cloud: bool,
    /// What each node offers, sorted by node name.
    pub offers: Vec<Offer>,
    pub services: Snapshot<Service>,
    /// None while there is nothing to serve.
    pub secrets: Option<Loaded<Secret>>,
    /// None while no BackendTLSPolicy in use names one.
    pub config_maps: Option<Loaded<ConfigMap>>,
}

impl View {
    /// Returns the external addresses of the nodes that serve all of `ports`. A port that no node
    /// serves is ignored.
    pub fn addresses(&self, ports: &[ListenerPort]) -> Vec<IpAddr> {
        let open: Vec<ListenerPort> = ports
            .iter()
            .copied()
            .filter(|port| self.is_open(*port))
            .collect();
        let serving = self
            .offers
            .iter()
            .filter(|offer| !open.is_empty() && open.iter().all(|port| offer.serves(*port)));
        serving
            .flat_map(|offer| offer.external.iter().copied())
            .take(MAX_ADDRESSES)
            .collect()
    }

    pub fn is_open(&self, port: ListenerPort) -> bool {
        self.offers.iter().any(|offer| offer.serves(port))
    }

    /// Why no node has the port, if one has said so.
    pub fn port_problem(&self, port: ListenerPort) -> Option<Problem> {
        let (node, why) = self
            .offers
            .iter()
            .find_map(|offer| Some((&offer.node, offer.ports.get(&port)?)))?;
        // The Node's annotation names the rival, which may be another tenant's.
        let why = if why.starts_with(keelson_routing::published::LEFT_TO) {
            "it is left to a Service or to a pod's hostPort"
        } else {
            why
        };
        (!self.is_open(port)).then(|| {
            Problem::new(
                "PortUnavailable",
                format!("No node has opened port {}. On {node}: {why}", port.1),
            )
        })
    }

    pub fn backend_problem(&self, target: &Target, transport: Transport) -> Option<Problem> {
        let problem = |what: &str| {
            Some(Problem::new(
                "BackendNotFound",
                format!("The Service {} {what}", target.service),
            ))
        };
        let Some(Service {
            metadata,
            spec: Some(spec),
            ..
        }) = self.services.get_key(&target.service).map(|it| &**it)
        else {
            return problem("does not exist");
        };
        if let Some(closed) = unsupported::of_service(metadata) {
            return Some(closed);
        }
        // It need not list its ports. Where its name may lead is decided on each node.
        match (spec.type_.as_deref(), transport, &target.port) {
            (Some("ExternalName"), Transport::Udp, _) => {
                return problem("is an ExternalName, which gets no UDP");
            }
            (Some("ExternalName"), _, Port::Number(_)) => return None,
            _ => {}
        }
        let protocol = transport.name();
        let mut ports = spec
            .ports
            .iter()
            .flatten()
            .filter(|port| crate::network::backends::protocol(port) == protocol);
        match &target.port {
            Port::Number(number) if !ports.any(|port| port.port == i32::from(*number)) => {
                problem(&format!("has no {protocol} port {number}"))
            }
            Port::Name(name) if !ports.any(|port| port.name.as_deref() == Some(name)) => {
                problem(&format!("has no {protocol} port named {name}"))
            }
            _ => None,
        }
    }

    pub fn secret(&self, key: &ObjectKey) -> Option<&Secret> {
        self.secrets.as_ref()?.get(key)
    }

    /// The error says what is wrong with them.
    pub fn authorities(&self, source: &CaSource) -> Result<&Authorities, &'static str> {
        let found = match source {
            CaSource::Secret(key) => self.secret(key).map(Secret::authorities),
            CaSource::ConfigMap(key) => self
                .config_maps
                .as_ref()
                .and_then(|all| Some(all.get(key)?.authorities())),
        };
        found.unwrap_or(Err("it does not exist"))
    }

    pub fn certificate_problem(&self, secret: &ObjectKey) -> Option<Problem> {
        let why = self
            .secret(secret)
            .map_or(Some("it does not exist"), |it| it.certificate().err())?;
        Some(Problem::new(
            "InvalidCertificateRef",
            format!("The Secret {secret} cannot be used: {why}"),
        ))
    }
}
