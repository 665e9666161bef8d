//! What controllers read out of a node: is it ready, where is it, which taints does it have.

use k8s_openapi::api::core::v1::{Node, NodeCondition};

use crate::objects::meta;

pub const ZONE: &str = "topology.kubernetes.io/zone";
/// An administrator's word that the machine is off (KEP-2268).
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

pub fn zone(node: &Node) -> Option<&str> {
    meta::label(&node.metadata, ZONE).filter(|zone| !zone.is_empty())
}

pub fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

pub fn is_ready(node: &Node) -> bool {
    condition(node, "Ready").is_some_and(|condition| condition.status == "True")
}

pub fn is_out_of_service(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.any(|taint| taint.key == OUT_OF_SERVICE)
}
