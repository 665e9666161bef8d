//! Nodes that a cloud's controller manager takes care of.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use keelson_objects::cloud::{self, PROVIDED_IPS};

use crate::object::annotation;

fn provided_ips(node: &Node) -> Option<&str> {
    annotation(&node.metadata, PROVIDED_IPS)
}

/// Returns true if the node's agent has `--cloud-provider=external`.
pub fn has_provider(node: &Node) -> bool {
    provided_ips(node).is_some()
}

/// Returns the addresses at which other machines reach the node, the primary one first.
pub fn node_ips(node: &Node) -> Vec<IpAddr> {
    let listed = node
        .status
        .iter()
        .flat_map(|status| status.addresses.iter().flatten());
    let listed = listed.map(|entry| (entry.type_.as_str(), entry.address.as_str()));
    let texts = cloud::node_ips(provided_ips(node).unwrap_or_default(), listed);
    texts
        .into_iter()
        .filter_map(|text| text.parse().ok())
        .collect()
}
