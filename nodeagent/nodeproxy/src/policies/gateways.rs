//! The gateway of each node, as a pod that policies can select: in `kube-system`, with the label
//! `k8s-app: keelson-gateway`.
//!
//! A gateway connects from the first address of its node's range, and marks its packets. Without
//! the mark, what it sends to the node's own pods would pass as the node's own, like a probe.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;
use keelson_client::{Cached, ObjectKey, Resource};
use keelson_objects::keys::GATEWAY_PORTS;
use serde::Deserialize;

use super::pod::Pod;

pub const MARK: u32 = 0x1000;

#[derive(Deserialize)]
#[serde(from = "Node")]
pub struct Gateway {
    pub pod: Arc<Pod>,
    resource_version: String,
}

impl Gateway {
    pub fn resource() -> Resource {
        Resource::new("", "v1", "nodes")
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Node {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    name: String,
    resource_version: String,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
struct Spec {
    #[serde(rename = "podCIDRs")]
    pod_cidrs: Option<Vec<String>>,
}

impl From<Node> for Gateway {
    fn from(Node { metadata, spec }: Node) -> Gateway {
        // A Node has the annotation while its gateway has something to serve.
        let is_active = metadata
            .annotations
            .is_some_and(|all| all.contains_key(GATEWAY_PORTS));
        let ranges = spec
            .pod_cidrs
            .iter()
            .flatten()
            .filter(|_| is_active)
            .filter_map(|range| range.parse::<IpNet>().ok());
        let mut pod = Pod::name_server(
            ranges
                .filter_map(|range| range.hosts().find(|it| *it != range.network()))
                .collect(),
        );
        // No real pod has a colon in its name.
        pod.key.name = format!("gateway:{}", metadata.name).into();
        pod.labels = Some(BTreeMap::from([(
            "k8s-app".to_owned(),
            "keelson-gateway".to_owned(),
        )]))
        .into();
        pod.ports.clear();
        Gateway {
            pod: Arc::new(pod),
            resource_version: metadata.resource_version,
        }
    }
}

impl Cached for Gateway {
    fn key(&self) -> ObjectKey {
        self.pod.key.clone()
    }

    fn uid(&self) -> &str {
        &self.pod.uid
    }

    fn resource_version(&self) -> &str {
        &self.resource_version
    }
}
