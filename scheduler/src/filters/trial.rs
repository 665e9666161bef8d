//! A node as it would be for one pod, with more pods on it or fewer.

use std::borrow::Cow;
use std::sync::Arc;

use super::{Plugin, Verdict, attachable, fit, node_ports};
use crate::cluster::{NodeInfo, PodInfo, Resources, Storage};

/// Simulates adding pods to a node and removing them, to test whether one pod would fit there.
pub(crate) struct Trial<'a> {
    pod: &'a PodInfo,
    node: &'a NodeInfo,
    requested: Resources,
    pods: usize,
    /// A copy of the node with its pods. It is made only for a pod with host ports or volumes,
    /// where totals are not enough.
    copy: Option<Box<NodeInfo>>,
}

impl<'a> Trial<'a> {
    /// Starts from the node's current pods, plus the pods that are nominated to it ahead of `pod`.
    pub fn new(pod: &'a PodInfo, node: &'a NodeInfo) -> Trial<'a> {
        let needs_pod_list = !pod.host_ports.is_empty() || !pod.claims.is_empty();
        let copy = needs_pod_list.then(|| Box::new(node.without([])));
        let mut trial = Trial {
            pod,
            node,
            requested: node.requested.clone(),
            pods: node.pods.len(),
            copy,
        };
        node.nominated_before(pod)
            .for_each(|other| trial.add(other));
        trial
    }

    pub fn add(&mut self, other: &Arc<PodInfo>) {
        self.requested.add(&other.requests);
        self.pods += 1;
        if let Some(copy) = &mut self.copy {
            copy.add_pod(other.clone());
        }
    }

    pub fn remove(&mut self, other: &PodInfo) {
        self.requested.subtract(&other.requests);
        self.pods -= 1;
        if let Some(copy) = &mut self.copy {
            copy.remove_pod(&other.key);
        }
    }

    /// Checks the pod's host ports and resource requests against the simulated node.
    pub fn has_room(&self) -> Verdict {
        let profile = self.pod.profile();
        if let Some(copy) = self
            .copy
            .as_ref()
            .filter(|_| profile.uses(Plugin::NodePorts))
        {
            node_ports::filter(self.pod, copy)?;
        }
        match profile.uses(Plugin::NodeResourcesFit) {
            true => fit::filter_with_usage(self.pod, self.node, &self.requested, self.pods),
            false => Ok(()),
        }
    }

    /// Checks the pod's volumes against the simulated node's CSI attach limits.
    pub fn can_attach(&self, storage: &Storage) -> Verdict {
        self.copy.as_ref().map_or(Ok(()), |copy| {
            attachable(storage, self.pod, copy).map_err(Cow::Owned)
        })
    }
}
