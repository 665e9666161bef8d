//! Pods that must run beside others, or must not.

use std::sync::Arc;

use super::{Plugin, Verdict, refuse};
use crate::cluster::{AffinityTerm, ClusterState, NodeInfo, PodChange, PodInfo, Subject, Tally};

/// The pod counts by topology domain that decide a pod's required affinity and anti-affinity.
pub(super) struct Prepared {
    /// For each affinity term's topology key, counts the pods that match all of the affinity terms.
    near: Vec<Arc<Tally>>,
    /// True if the pod matches its own affinity terms. If no other pod does, it may be scheduled as
    /// the first.
    matches_itself: bool,
    /// Counts the pods that this pod's anti-affinity terms match.
    avoided: Vec<Arc<Tally>>,
    /// Counts the pods whose anti-affinity terms match this pod.
    avoiding: Vec<Arc<Tally>>,
}

/// Counts, by topology domain, the pods that matter for this pod's required affinity and
/// anti-affinity.
pub(super) fn prepare(cluster: &ClusterState, pod: &PodInfo) -> Prepared {
    let own_labels = cluster.namespace_labels(&pod.key.namespace);
    let tally =
        |terms, term: &AffinityTerm| cluster.tally(Subject::Meant(terms), &term.topology_key);
    Prepared {
        near: pod
            .affinity
            .iter()
            .map(|term| tally(pod.affinity.clone(), term))
            .collect(),
        matches_itself: !pod.affinity.is_empty()
            && pod
                .affinity
                .iter()
                .all(|term| term.matches(pod, own_labels)),
        avoided: pod
            .anti_affinity
            .iter()
            .map(|term| tally(vec![term.clone()], term))
            .collect(),
        avoiding: cluster.avoiding(pod).collect(),
    }
}

impl Prepared {
    /// Updates the counts as if `other` were added to `node` (`by` = 1) or removed from it (`by` =
    /// -1).
    pub(super) fn shift(
        &mut self,
        cluster: &ClusterState,
        other: &PodInfo,
        node: &NodeInfo,
        by: i64,
    ) {
        for tally in self
            .near
            .iter_mut()
            .chain(&mut self.avoided)
            .chain(&mut self.avoiding)
        {
            tally.shift_pod(other, node, by, cluster.namespaces());
        }
    }
}

/// Returns true if a change of another pod may satisfy this pod's affinity, or end an anti-affinity
/// conflict with it.
pub(super) fn may_turn(cluster: &ClusterState, pod: &PodInfo, change: &PodChange) -> bool {
    let own_labels = cluster.namespace_labels(&pod.key.namespace);
    let (before, after) = (change.before.as_deref(), change.after.as_deref());
    let means = |term: &AffinityTerm, other: Option<&PodInfo>| {
        other.is_some_and(|other| {
            term.matches(other, cluster.namespace_labels(&other.key.namespace))
        })
    };
    let is_sought =
        |other| !pod.affinity.is_empty() && pod.affinity.iter().all(|term| means(term, other));
    let may_be_near = !is_sought(before) && is_sought(after);
    // Once the last matching pod is gone, a pod that matches its own terms may be scheduled as the
    // first.
    let may_be_first = is_sought(before) && !is_sought(after) && is_sought(Some(pod));
    let is_not_avoided = pod
        .anti_affinity
        .iter()
        .any(|term| means(term, before) && !means(term, after));
    // A pod's anti-affinity terms are immutable, so only its removal lifts them.
    let gone = before.filter(|_| after.is_none());
    let avoids_no_more = gone.is_some_and(|gone| {
        gone.anti_affinity
            .iter()
            .any(|term| term.matches(pod, own_labels))
    });
    may_be_near || may_be_first || is_not_avoided || avoids_no_more
}

/// Rejects a node that violates the pod's required affinity or anti-affinity, or another pod's
/// anti-affinity.
pub(super) fn filter(prepared: &Prepared, node: &NodeInfo) -> Verdict {
    const PLUGIN: Plugin = Plugin::InterPodAffinity;
    let may_be_first =
        prepared.matches_itself && prepared.near.iter().all(|tally| tally.pods.domains() == 0);
    let is_near = prepared
        .near
        .iter()
        .all(|tally| tally.at(node).is_some_and(|pods| may_be_first || pods > 0));
    if !is_near {
        return refuse!(PLUGIN, "node(s) didn't match pod affinity rules", false);
    }
    let is_in = |tallies: &[Arc<Tally>]| tallies.iter().any(|tally| tally.at(node) > Some(0));
    if is_in(&prepared.avoided) {
        return refuse!(PLUGIN, "node(s) didn't match pod anti-affinity rules", true);
    }
    if is_in(&prepared.avoiding) {
        return refuse!(
            PLUGIN,
            "node(s) didn't satisfy existing pods anti-affinity rules",
            true
        );
    }
    Ok(())
}
