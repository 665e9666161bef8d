//! A node as it would be for one pod, with more pods on it or fewer.

use std::borrow::Cow;
use std::sync::Arc;

use super::{Plugin, Verdict, attachable, fit, node_ports};
use crate::cluster::{NodeInfo, PodInfo, Resources, Storage};

pub(crate) struct Trial<'a> {
    pod: &'a PodInfo,
    node: &'a NodeInfo,
    requested: Resources,
    pods: usize,
    /// Only for a pod to which it matters who is there, and not just how much they take.
    copy: Option<Box<NodeInfo>>,
}

impl<'a> Trial<'a> {
    /// Room that is promised to others is not there for the pod.
    pub fn new(pod: &'a PodInfo, node: &'a NodeInfo) -> Trial<'a> {
        let minds_who = !pod.host_ports.is_empty() || !pod.claims.is_empty();
        let copy = minds_who.then(|| Box::new(node.without([])));
        let mut trial = Trial { pod, node, requested: node.requested.clone(), pods: node.pods.len(), copy };
        node.nominated_before(pod).for_each(|other| trial.add(other));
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

    /// Those filters that look at the node alone on which its pods have a bearing.
    pub fn has_room(&self) -> Verdict {
        let profile = self.pod.profile();
        if let Some(copy) = self.copy.as_ref().filter(|_| profile.uses(Plugin::NodePorts)) {
            node_ports::filter(self.pod, copy)?;
        }
        match profile.uses(Plugin::NodeResourcesFit) {
            true => fit::beside(self.pod, self.node, &self.requested, self.pods),
            false => Ok(()),
        }
    }

    pub fn can_attach(&self, storage: &Storage) -> Verdict {
        self.copy.as_ref().map_or(Ok(()), |copy| attachable(storage, self.pod, copy).map_err(Cow::Owned))
    }
}
