//! Reads the conditions of a Node.

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, NodeCondition};

/// Returns the node's condition of this type.
pub fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status
        .as_ref()?
        .conditions
        .as_ref()?
        .iter()
        .find(|condition| condition.type_ == kind)
}

/// Returns the node's condition `Ready`, whatever its status is.
pub fn ready_condition(node: &Node) -> Option<&NodeCondition> {
    condition(node, "Ready")
}

/// Returns true if the condition `Ready` is `True`. A node that has not reported yet is not ready.
pub fn is_ready(node: &Node) -> bool {
    ready_condition(node).is_some_and(|condition| condition.status == "True")
}

/// Returns the subnets from which a node's pods get their addresses.
pub fn pod_subnets(node: &Node) -> Vec<IpNet> {
    let Some(spec) = &node.spec else {
        return Vec::new();
    };
    let texts = match &spec.pod_cidrs {
        Some(all) if !all.is_empty() => all.clone(),
        _ => spec.pod_cidr.clone().into_iter().collect(),
    };
    texts
        .iter()
        .filter_map(|text| text.parse::<IpNet>().ok())
        .map(|subnet| subnet.trunc())
        .collect()
}

/// Begins the message of `Ready` if the network is the node's first problem. Upstream has one
/// reason for all problems.
pub const NETWORK_NOT_READY: &str = "container runtime network not ready";
/// Ends the message of `DiskPressure` if inodes are short, and not bytes.
pub const TOO_FEW_INODES: &str = ": too few free inodes";
