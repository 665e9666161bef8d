//! Services as the gateway needs them, and which of their endpoints get requests.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::core::v1 as api;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use keelson_client::ObjectKey;
use keelson_client::informer::Snapshot;
use keelson_routing::forward::Transport;
use keelson_routing::meta::Meta;
use keelson_routing::rule::{Port, Protocol};
use keelson_routing::{cached, published, unsupported};
use serde::Deserialize;

use crate::Options;

/// The names of indexes.
pub const BY_ADDRESS: &str = "address";
pub const BY_SERVICE: &str = "service";

cached!(Service);

#[derive(Deserialize)]
#[serde(from = "api::Service")]
pub struct Service {
    pub meta: Meta,
    pub ports: Vec<ServicePort>,
    /// The addresses beside its cluster IPs at which it wants its ports.
    pub external: Vec<IpAddr>,
    /// The addresses in `external` that come from the Service's status, and so were not chosen by
    /// its author.
    pub assigned: Vec<IpAddr>,
    pub cluster_ips: Vec<IpAddr>,
    pub selector: BTreeMap<String, String>,
    /// The Service's `externalName`, in lower case.
    pub external_name: Option<Box<str>>,
    /// It asks for a protection that cannot be given.
    pub is_closed: bool,
}

pub struct ServicePort {
    pub name: Box<str>,
    pub number: u16,
    pub transport: Transport,
    /// That of an ExternalName's host.
    pub target: u16,
    pub protocol: Protocol,
}

impl From<api::Service> for Service {
    fn from(
        api::Service {
            metadata,
            spec,
            status,
        }: api::Service,
    ) -> Service {
        let (meta, spec) = (Meta::from(&metadata), spec.unwrap_or_default());
        let is_closed = unsupported::of_service(&metadata).is_some();
        let all = spec.ports.into_iter().flatten();
        let known = all.filter_map(|port| {
            Some((
                Transport::named(port.protocol.as_deref().unwrap_or("TCP"))?,
                port,
            ))
        });
        let ports = known.map(|(transport, port)| ServicePort {
            transport,
            name: port.name.unwrap_or_default().into(),
            number: port.port.try_into().unwrap_or_default(),
            target: if let Some(IntOrString::Int(number)) = port.target_port {
                number
            } else {
                port.port
            }
            .try_into()
            .unwrap_or_default(),
            protocol: match port.app_protocol.as_deref().unwrap_or_default() {
                "kubernetes.io/h2c" | "grpc" => Protocol {
                    http2: true,
                    tls: false,
                },
                "kubernetes.io/wss" | "https" => Protocol {
                    http2: false,
                    tls: true,
                },
                _ => Protocol::default(),
            },
        });
        let balancer = status
            .and_then(|status| status.load_balancer?.ingress)
            .into_iter()
            .flatten();
        let is_a_gateways = *meta.key.namespace == *published::NAMESPACE
            && metadata
                .labels
                .is_some_and(|labels| labels.contains_key(published::LABEL));
        let parsed = |all: Vec<String>| {
            Vec::from_iter(
                all.iter()
                    .filter_map(|address| address.parse::<IpAddr>().ok()),
            )
        };
        let [assigned, chosen] = [
            balancer.filter_map(|entry| entry.ip).collect(),
            spec.external_ips.unwrap_or_default(),
        ]
        .map(|all| {
            if is_a_gateways {
                Vec::new()
            } else {
                parsed(all)
            }
        });
        let external_name = spec
            .external_name
            .filter(|_| spec.type_.as_deref() == Some("ExternalName") && !is_closed);
        Service {
            meta,
            ports: ports.collect(),
            external: [&assigned[..], &chosen].concat(),
            assigned,
            cluster_ips: parsed(spec.cluster_ips.unwrap_or_default()),
            selector: spec.selector.unwrap_or_default(),
            external_name: external_name.map(|name| name.to_ascii_lowercase().into()),
            is_closed,
        }
    }
}

impl Service {
    /// One for TCP.
    pub fn port(&self, wanted: &Port) -> Option<&ServicePort> {
        self.port_for(Transport::Tcp, wanted)
    }

    pub fn port_for(&self, transport: Transport, wanted: &Port) -> Option<&ServicePort> {
        self.ports
            .iter()
            .filter(|port| port.transport == transport)
            .find(|port| match wanted {
                Port::Number(number) => port.number == *number,
                Port::Name(name) => *port.name == **name,
            })
    }
}

pub fn service_of(slice: &EndpointSlice) -> Option<ObjectKey> {
    let name = slice
        .metadata
        .labels
        .as_ref()?
        .get("kubernetes.io/service-name")?;
    Some(ObjectKey::new(slice.metadata.namespace.as_deref()?, name))
}

/// Keeps of a slice what is read here.
pub fn slim(slice: &mut EndpointSlice) {
    slice.metadata.owner_references = None;
    for endpoint in slice.endpoints.iter_mut().flatten() {
        (
            endpoint.target_ref,
            endpoint.hints,
            endpoint.zone,
            endpoint.node_name,
        ) = (None, None, None, None);
    }
}

pub fn endpoints_of(
    slices: &Snapshot<EndpointSlice>,
    service: &ObjectKey,
    port: &str,
    options: &Options,
) -> Vec<SocketAddr> {
    endpoints(
        slices
            .by_index(BY_SERVICE, &service.to_string())
            .map(|slice| &**slice),
        port,
        options.families(),
    )
}

/// The endpoints that are ready and not terminating. If there are none, those that still serve
/// while they terminate (KEP-1669). A pod is listed once in each address family, so they are all of
/// one: the first of `families` that has any.
fn endpoints<'a>(
    slices: impl Iterator<Item = &'a EndpointSlice>,
    port: &str,
    families: impl Iterator<Item = IpAddr> + Clone,
) -> Vec<SocketAddr> {
    let (mut ready, mut ending) = (Vec::new(), Vec::new());
    for slice in slices {
        let number = slice
            .ports
            .iter()
            .flatten()
            .find(|own| own.name.as_deref().unwrap_or_default() == port);
        let Some(number) = number.and_then(|own| u16::try_from(own.port?).ok()) else {
            continue;
        };
        for endpoint in slice.endpoints.iter().flatten() {
            let address = endpoint
                .addresses
                .first()
                .and_then(|address| address.parse::<IpAddr>().ok());
            let Some(address) = address.filter(may_serve) else {
                continue;
            };
            let conditions = endpoint.conditions.clone().unwrap_or_default();
            match conditions.terminating {
                Some(true) if conditions.serving != Some(false) => {
                    ending.push(SocketAddr::new(address, number))
                }
                Some(true) => {}
                _ if conditions.ready != Some(false) => {
                    ready.push(SocketAddr::new(address, number))
                }
                _ => {}
            }
        }
    }
    for mut found in [ready, ending] {
        if let Some(family) = families
            .clone()
            .find(|own| found.iter().any(|it| it.is_ipv4() == own.is_ipv4()))
        {
            found.retain(|it| it.is_ipv4() == family.is_ipv4());
            return found;
        }
    }
    Vec::new()
}

/// Whoever writes EndpointSlices must not reach what only the node itself may.
pub fn may_serve(address: &IpAddr) -> bool {
    let is_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => {
            address.is_unicast_link_local() || address.to_ipv4_mapped().is_some()
        }
    };
    !(is_local || address.is_loopback() || address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn endpoints_are_of_one_family_that_the_node_has() {
        let slice = |family: &str, ip: &str| -> EndpointSlice {
            let slice = json!({ "addressType": family, "endpoints": [{ "addresses": [ip] }], "ports": [{ "port": 80 }] });
            serde_json::from_value(slice).expect("a slice")
        };
        let both = [slice("IPv4", "192.0.2.1"), slice("IPv6", "fd00::1")];
        for (slices, node, expected) in [
            (&both[..], "192.0.2.9,fd00::9", "192.0.2.1:80"),
            (&both[..], "fd00::9,192.0.2.9", "[fd00::1]:80"),
            (&both[1..], "192.0.2.9,fd00::9", "[fd00::1]:80"),
            (&both[1..], "192.0.2.9", ""),
        ] {
            let chosen = endpoints(
                slices.iter(),
                "",
                node.split(',').map(|ip| ip.parse().expect("an address")),
            );
            assert_eq!(
                chosen.iter().map(ToString::to_string).collect::<String>(),
                expected
            );
        }
    }

    #[test]
    fn terminating_endpoints_are_used_only_if_there_is_no_other() {
        let all = [
            ("192.0.2.1", json!({})),
            (
                "192.0.2.2",
                json!({ "ready": true, "serving": true, "terminating": true }),
            ),
            (
                "192.0.2.3",
                json!({ "ready": false, "serving": false, "terminating": true }),
            ),
            ("192.0.2.4", json!({ "ready": false })),
            ("127.0.0.1", json!({})),
        ];
        for (skipped, expected) in [(0, "192.0.2.1:8080"), (1, "192.0.2.2:8080"), (2, "")] {
            let listed = all[skipped..]
                .iter()
                .map(|(ip, it)| json!({ "addresses": [ip], "conditions": it }));
            let ports = json!([{ "name": "other", "port": 1 }, { "name": "http", "port": 8080 }]);
            let slice = json!({ "addressType": "IPv4", "endpoints": listed.collect::<Vec<_>>(), "ports": ports });
            let slice: EndpointSlice = serde_json::from_value(slice).expect("a slice");
            let chosen = endpoints(
                [&slice].into_iter(),
                "http",
                [[192, 0, 2, 9].into()].into_iter(),
            );
            assert_eq!(
                chosen.iter().map(ToString::to_string).collect::<String>(),
                expected
            );
        }
    }
}
