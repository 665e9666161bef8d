//! A host port is had by one pod only.

use super::{Plugin, Verdict, refuse};
use crate::cluster::{NodeInfo, PodInfo};

/// Rejects a node on which another pod uses one of the pod's host ports.
pub(super) fn filter(pod: &PodInfo, node: &NodeInfo) -> Verdict {
    let mut taken = node.pods.values().flat_map(|other| &other.host_ports);
    match taken.any(|taken| pod.host_ports.iter().any(|wanted| wanted.conflicts(taken))) {
        true => {
            refuse!(
                Plugin::NodePorts,
                "node(s) didn't have free ports for the requested pod ports",
                true
            )
        }
        false => Ok(()),
    }
}
