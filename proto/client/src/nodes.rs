//! Reads the conditions of a Node.

use k8s_openapi::api::core::v1::{Node, NodeCondition};

/// Returns the node's condition of this type.
pub fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
}

/// Returns the node's condition `Ready`, whatever its status is.
pub fn ready_condition(node: &Node) -> Option<&NodeCondition> {
    condition(node, "Ready")
}

/// Returns true if the condition `Ready` is `True`. A node that has not reported yet is not ready.
pub fn is_ready(node: &Node) -> bool {
    ready_condition(node).is_some_and(|condition| condition.status == "True")
}
