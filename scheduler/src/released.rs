//! What earlier releases offered, and the code no longer uses.

use crate::cluster::{ClusterState, NodeInfo, PodInfo};

/// The nodes that do, with what they are worth; never none.
pub type Choices = Vec<(String, i64)>;

impl ClusterState {
    /// The node with the pods that are nominated to it and go before `pod`; `None` if there are none.
    pub fn with_nominated(&self, node: &NodeInfo, pod: &PodInfo) -> Option<NodeInfo> {
        let mut before = self.node(node.name())?.nominated_before(pod);
        let first = before.next()?;
        let mut copy = node.without([]);
        for other in std::iter::once(first).chain(before) {
            copy.add_pod(other.clone());
        }
        Some(copy)
    }
}
