//! nodeSelector and required node affinity: labels and fields that the node must have.

use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorTerm};
use keelson_client::placement;

use super::{Plugin, Verdict, refuse};
use crate::cluster::{NodeInfo, PodInfo};

/// Rejects a node that does not match the pod's `nodeSelector` and required node affinity.
pub(super) fn filter(pod: &PodInfo, node: &NodeInfo) -> Verdict {
    match node.is_selected(&pod.node_selector, pod.node_affinity()) {
        true => Ok(()),
        false => refuse!(
            Plugin::NodeAffinity,
            "node(s) didn't match Pod's node affinity/selector",
            false
        ),
    }
}

/// Returns the required node affinity that the scheduler profile adds to its pods
/// (`addedAffinity`).
pub(super) fn added(pod: &PodInfo) -> Option<&NodeSelector> {
    pod.profile()
        .added_affinity
        .required_during_scheduling_ignored_during_execution
        .as_ref()
}

/// Rejects a node that does not match the profile's `addedAffinity`.
pub(super) fn filter_by_added(pod: &PodInfo, node: &NodeInfo) -> Verdict {
    match node.is_selected(&[], added(pod)) {
        true => Ok(()),
        false => refuse!(
            Plugin::NodeAffinity,
            "node(s) didn't match scheduler-enforced node affinity",
            false
        ),
    }
}

pub fn matches_term(term: &NodeSelectorTerm, node: &NodeInfo) -> bool {
    placement::matches_term(term, Some(node.name()), |key| node.label(key))
}
