//! What the planning of a DaemonSet starts from, and what it ends in.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::DaemonSetSpec;
use k8s_openapi::api::core::v1::Node;

use super::node::{self, Verdict};
use crate::objects::{Pod, meta, pods};
use crate::workloads::revisions;

/// All that a plan reads.
pub struct View<'a> {
    pub spec: &'a DaemonSetSpec,
    /// The pods of the set by the node that they are on or made for, each node's oldest first.
    pub by_node: BTreeMap<&'a str, Vec<&'a Arc<Pod>>>,
    /// All nodes, with what they are to the set.
    pub nodes: BTreeMap<&'a str, Verdict>,
    /// The hash of the current pod template.
    pub hash: &'a str,
    pub now: Timestamp,
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// The nodes that get a pod.
    pub create: Vec<String>,
    pub delete: Vec<Arc<Pod>>,
    /// Pods that ended by themselves and are made anew, each with its node.
    pub ended: Vec<(Arc<Pod>, String)>,
}

impl<'a> View<'a> {
    pub fn new(
        spec: &'a DaemonSetSpec,
        pods: &'a [Arc<Pod>],
        nodes: &'a [Arc<Node>],
        hash: &'a str,
        now: Timestamp,
    ) -> Self {
        let mut by_node = BTreeMap::<&str, Vec<_>>::new();
        for (node, pod) in pods
            .iter()
            .filter_map(|pod| Some((node::of_pod(pod)?, pod)))
        {
            by_node.entry(node).or_default().push(pod);
        }
        for pods in by_node.values_mut() {
            pods.sort_by_key(|pod| (meta::created(&pod.metadata), meta::name(&pod.metadata)));
        }
        let evaluated = |node: &'a Arc<Node>| {
            (
                meta::name(&node.metadata),
                node::evaluate(&spec.template, node),
            )
        };
        Self {
            spec,
            by_node,
            nodes: nodes.iter().map(evaluated).collect(),
            hash,
            now,
        }
    }

    pub fn pods_on(&self, node: &str) -> &[&'a Arc<Pod>] {
        self.by_node.get(node).map_or(&[], Vec::as_slice)
    }

    pub fn is_available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, self.spec.min_ready_seconds.unwrap_or(0), self.now)
    }

    pub fn is_updated(&self, pod: &Pod) -> bool {
        let labels = pod.metadata.labels.as_ref();
        labels
            .and_then(|labels| labels.get(revisions::OF_POD))
            .is_some_and(|hash| hash == self.hash)
    }
}
