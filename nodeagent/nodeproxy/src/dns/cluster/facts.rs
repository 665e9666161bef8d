//! What names need to know of Services and their endpoints: little, and in a form that can be kept
//! in a file.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use serde::{Deserialize, Serialize};

const SERVICE_NAME: &str = "kubernetes.io/service-name";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServiceFacts {
    pub target: Target,
    pub ports: Vec<Port>,
}

/// For what a Service's name stands.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Target {
    Addresses(Vec<IpAddr>),
    /// Its endpoints themselves.
    Headless,
    External(String),
}

/// Name and protocol are in lower case.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Port {
    pub name: Box<str>,
    pub protocol: Box<str>,
    pub port: u16,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SliceFacts {
    /// The endpoints, sorted by DNS label.
    pub endpoints: Vec<Endpoint>,
    pub ports: Vec<Port>,
}

/// An endpoint that is ready, or wanted before it is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    /// Its own label before the name of the Service.
    pub label: Box<str>,
    pub address: IpAddr,
}

impl ServiceFacts {
    /// None while the Service has no address.
    pub fn of(service: &Service) -> Option<ServiceFacts> {
        let spec = service.spec.as_ref()?;
        let ports = spec.ports.iter().flatten();
        let ports = ports.map(|port| {
            Port::new(
                port.name.as_deref(),
                port.protocol.as_deref(),
                Some(port.port),
            )
        });
        let target = if spec.type_.as_deref() == Some("ExternalName") {
            Target::External(spec.external_name.clone()?)
        } else {
            let several = spec.cluster_ips.iter().flatten();
            let addresses: Vec<&String> =
                if spec.cluster_ips.as_ref().is_some_and(|ips| !ips.is_empty()) {
                    several.collect()
                } else {
                    spec.cluster_ip.iter().filter(|ip| !ip.is_empty()).collect()
                };
            if addresses.first()?.as_str() == "None" {
                Target::Headless
            } else {
                Target::Addresses(addresses.iter().filter_map(|ip| ip.parse().ok()).collect())
            }
        };
        Some(ServiceFacts {
            target,
            ports: ports.collect(),
        })
    }
}

impl SliceFacts {
    pub fn of(slice: &EndpointSlice) -> SliceFacts {
        let mut endpoints = Vec::new();
        for endpoint in slice.endpoints.iter().flatten() {
            // A Service that publishes not-ready addresses has its endpoints marked as ready.
            if endpoint
                .conditions
                .as_ref()
                .and_then(|conditions| conditions.ready)
                == Some(false)
            {
                continue;
            }
            for address in endpoint
                .addresses
                .iter()
                .filter_map(|address| address.parse::<IpAddr>().ok())
            {
                let label = match endpoint.hostname.as_deref() {
                    Some(hostname) if !hostname.is_empty() => hostname.to_lowercase(),
                    _ => label(address),
                };
                endpoints.push(Endpoint {
                    label: label.into(),
                    address,
                });
            }
        }
        endpoints.sort_by(|one, other| one.label.cmp(&other.label));
        endpoints.shrink_to_fit();
        let ports = slice.ports.iter().flatten();
        let ports =
            ports.map(|port| Port::new(port.name.as_deref(), port.protocol.as_deref(), port.port));
        SliceFacts {
            endpoints,
            ports: ports.collect(),
        }
    }
}

impl Endpoint {
    pub fn has_hostname(&self) -> bool {
        *self.label != *label(self.address)
    }
}

/// The Service that a slice is of.
pub fn service_of(slice: &EndpointSlice) -> Option<&str> {
    slice
        .metadata
        .labels
        .as_ref()?
        .get(SERVICE_NAME)
        .map(String::as_str)
}

impl Port {
    fn new(name: Option<&str>, protocol: Option<&str>, port: Option<i32>) -> Port {
        Port {
            name: name.unwrap_or_default().to_lowercase().into(),
            protocol: protocol.unwrap_or("TCP").to_lowercase().into(),
            port: port
                .and_then(|port| u16::try_from(port).ok())
                .unwrap_or_default(),
        }
    }
}

/// The label of an endpoint without a host name: its address with dashes.
fn label(address: IpAddr) -> String {
    let text = address.to_string().replace(['.', ':'], "-");
    if text.ends_with('-') {
        text + "0"
    } else {
        text
    }
}
