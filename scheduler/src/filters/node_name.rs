//! A pod that names its node runs there or nowhere.

use super::{Plugin, Verdict, refuse};
use crate::cluster::{NodeInfo, PodInfo};

/// Rejects every node but the one in the pod's `spec.nodeName`, if that is set.
pub(super) fn filter(pod: &PodInfo, node: &NodeInfo) -> Verdict {
    match pod.node_name() {
        Some(name) if name != node.name() => {
            refuse!(
                Plugin::NodeName,
                "node(s) didn't match the requested node name",
                false
            )
        }
        _ => Ok(()),
    }
}
