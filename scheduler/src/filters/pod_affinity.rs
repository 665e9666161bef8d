//! Pods that must run beside others, or must not.

use std::sync::Arc;

use super::{Plugin, Verdict, refuse};
use crate::cluster::{AffinityTerm, ClusterState, NodeInfo, PodChange, PodInfo, Subject, Tally};

pub(super) struct Prepared {
    /// For each affinity term of the pod, where pods run that satisfy all of them at once.
    near: Vec<Arc<Tally>>,
    /// The pod's own terms match itself: where no pod matches them, it may be the first of its kind.
    matches_itself: bool,
    /// Where pods run that this one avoids.
    avoided: Vec<Arc<Tally>>,
    /// Where pods run that avoid this one.
    avoiding: Vec<Arc<Tally>>,
}

pub(super) fn prepare(cluster: &ClusterState, pod: &PodInfo) -> Prepared {
    let own_labels = cluster.namespace_labels(&pod.key.namespace);
    let tally = |terms, term: &AffinityTerm| cluster.tally(Subject::Meant(terms), &term.topology_key);
    Prepared {
        near: pod.affinity.iter().map(|term| tally(pod.affinity.clone(), term)).collect(),
        matches_itself: !pod.affinity.is_empty() && pod.affinity.iter().all(|term| term.matches(pod, own_labels)),
        avoided: pod.anti_affinity.iter().map(|term| tally(vec![term.clone()], term)).collect(),
        avoiding: cluster.avoiding(pod).collect(),
    }
}

impl Prepared {
    /// Counts a pod of the node by so many more.
    pub(super) fn shift(&mut self, cluster: &ClusterState, other: &PodInfo, node: &NodeInfo, by: i64) {
        for tally in self.near.iter_mut().chain(&mut self.avoided).chain(&mut self.avoiding) {
            tally.shift_pod(other, node, by, cluster.namespaces());
        }
    }
}

pub(super) fn may_turn(cluster: &ClusterState, pod: &PodInfo, change: &PodChange) -> bool {
    let own_labels = cluster.namespace_labels(&pod.key.namespace);
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    let means = |term: &AffinityTerm, other: Option<&PodInfo>| {
        other.is_some_and(|other| term.matches(other, cluster.namespace_labels(&other.key.namespace)))
    };
    let is_sought = |other| !pod.affinity.is_empty() && pod.affinity.iter().all(|term| means(term, other));
    let may_be_near = !is_sought(before) && is_sought(after);
    // Without others of its kind, a pod may be the first of them.
    let may_be_first = is_sought(before) && !is_sought(after) && is_sought(Some(pod));
    let is_not_avoided = pod.anti_affinity.iter().any(|term| means(term, before) && !means(term, after));
    // A pod's own terms do not change while it is there.
    let gone = before.filter(|_| after.is_none());
    let avoids_no_more = gone.is_some_and(|gone| gone.anti_affinity.iter().any(|term| term.matches(pod, own_labels)));
    may_be_near || may_be_first || is_not_avoided || avoids_no_more
}

pub(super) fn filter(prepared: &Prepared, node: &NodeInfo) -> Verdict {
    const PLUGIN: Plugin = Plugin::InterPodAffinity;
    let may_be_first = prepared.matches_itself && prepared.near.iter().all(|tally| tally.pods.domains() == 0);
    let is_near = prepared.near.iter().all(|tally| tally.at(node).is_some_and(|pods| may_be_first || pods > 0));
    if !is_near {
        return refuse!(PLUGIN, "node(s) didn't match pod affinity rules", false);
    }
    let is_in = |tallies: &[Arc<Tally>]| tallies.iter().any(|tally| tally.at(node) > Some(0));
    if is_in(&prepared.avoided) {
        return refuse!(PLUGIN, "node(s) didn't match pod anti-affinity rules", true);
    }
    if is_in(&prepared.avoiding) {
        return refuse!(PLUGIN, "node(s) didn't satisfy existing pods anti-affinity rules", true);
    }
    Ok(())
}
