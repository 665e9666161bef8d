//! Which waiting pods a change can help, so that the others are left alone: upstream's queueing
//! hints (KEP-4247).
//!
//! A hint may wake a pod in vain, but never lets one sleep that could be placed now.

use std::collections::BTreeSet;

use keelson_client::ObjectKey;

use crate::cluster::{ClusterState, PodChange, PodInfo};
use crate::filters::{self, Plugin};

/// What changed since waiting pods were last evaluated.
#[derive(Default)]
pub struct Changes {
    /// Nodes that changed, or on which something became free.
    pub nodes: BTreeSet<String>,
    /// Pods that came to nodes, left them, or changed there.
    pub pods: Vec<PodChange>,
    /// Claims that changed.
    pub claims: BTreeSet<ObjectKey>,
    /// There are more volumes, or ways to make them, than before.
    pub volumes: bool,
    /// Labels of nodes or namespaces, or which nodes there are: for plugins that look at the whole
    /// cluster.
    pub elsewhere: bool,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
            && self.pods.is_empty()
            && self.claims.is_empty()
            && !self.volumes
            && !self.elsewhere
    }

    /// Whether the pod, which these plugins rejected, may fit now.
    pub fn may_help(
        &self,
        cluster: &ClusterState,
        pod: &PodInfo,
        failed: &BTreeSet<Plugin>,
    ) -> bool {
        // Nobody knows what an extender goes by.
        if failed.contains(&Plugin::Extender) {
            return !self.is_empty();
        }
        let mut by_others = failed
            .iter()
            .copied()
            .filter(|plugin| filters::looks_elsewhere(*plugin))
            .peekable();
        // Where only other pods are in the way, room on a node does not help. Without any node,
        // nothing was rejected.
        let by_nodes = failed.is_empty()
            || failed
                .iter()
                .any(|plugin| !filters::looks_elsewhere(*plugin));
        if self.elsewhere && by_others.peek().is_some() {
            return true;
        }
        let waits_for_volumes = failed.contains(&Plugin::VolumeBinding);
        if waits_for_volumes
            && (self.volumes
                || pod
                    .claims
                    .iter()
                    .any(|(claim, _)| self.claims.contains(claim)))
        {
            return true;
        }
        let mut nodes = self.nodes.iter().filter_map(|name| cluster.node(name));
        if by_nodes && nodes.any(|node| filters::has_room(pod, node)) {
            return true;
        }
        by_others.any(|plugin| {
            self.pods
                .iter()
                .any(|change| filters::may_turn(plugin, cluster, pod, change))
        })
    }
}

#[cfg(test)]
mod tests;
