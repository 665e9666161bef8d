//! The host ports that this node's pods have now. The agent gives none that a Service has claimed
//! earlier, so they stay theirs.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::ContainerPort;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Cached, ObjectKey, Resource, key_of};
use serde::Deserialize;

use super::frontend::{Frontend, Protocol};
use crate::context::Context;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    pub namespace: String,
    protocol: Protocol,
    port: u16,
    /// None for all of the node's.
    address: Option<IpAddr>,
}

impl HostPort {
    /// For a frontend at one of the node's addresses.
    pub fn covers(&self, frontend: &Frontend) -> bool {
        (self.protocol, self.port) == (frontend.protocol, frontend.port)
            && self
                .address
                .is_none_or(|address| address == frontend.address)
    }
}

#[derive(Deserialize)]
#[serde(from = "PodObject")]
pub struct Pod {
    metadata: ObjectMeta,
    pub host_ports: Vec<HostPort>,
}

pub fn watch(context: &Context) -> Informer<Pod> {
    let api = context
        .client
        .resource::<Pod>(&Resource::new("", "v1", "pods"), "");
    let options = InformerOptions::default().fields(format!("spec.nodeName={}", context.node));
    Informer::start_on(api, options, &context.process.shutdown)
}

impl Cached for Pod {
    fn key(&self) -> ObjectKey {
        key_of(&self.metadata)
    }

    fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    fn resource_version(&self) -> &str {
        self.metadata
            .resource_version
            .as_deref()
            .unwrap_or_default()
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodObject {
    metadata: ObjectMeta,
    spec: PodSpec,
    status: PodStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    host_network: bool,
    containers: Vec<Container>,
    init_containers: Vec<Container>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Container {
    ports: Vec<ContainerPort>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodStatus {
    phase: String,
    #[serde(rename = "podIP")]
    pod_ip: String,
}

impl From<PodObject> for Pod {
    fn from(
        PodObject {
            metadata,
            spec,
            status,
        }: PodObject,
    ) -> Pod {
        let ObjectMeta {
            name,
            namespace,
            uid,
            resource_version,
            ..
        } = metadata;
        // A pod in the node's network has only the ports on which it listens.
        let has_ports = !spec.host_network
            && !status.pod_ip.is_empty()
            && !["Succeeded", "Failed"].contains(&&*status.phase);
        let read = |port: &ContainerPort| {
            Some(HostPort {
                namespace: namespace.clone()?,
                protocol: Protocol::parse(port.protocol.as_deref())?,
                port: port.host_port?.try_into().ok()?,
                address: port
                    .host_ip
                    .as_ref()
                    .and_then(|text| text.parse().ok())
                    .filter(|it: &IpAddr| !it.is_unspecified()),
            })
        };
        let ports = spec
            .containers
            .iter()
            .chain(&spec.init_containers)
            .flat_map(|container| &container.ports);
        let host_ports = ports.filter(|_| has_ports).filter_map(read).collect();
        Pod {
            metadata: ObjectMeta {
                name,
                namespace,
                uid,
                resource_version,
                ..Default::default()
            },
            host_ports,
        }
    }
}
