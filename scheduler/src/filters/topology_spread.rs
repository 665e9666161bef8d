//! Pods of one kind are spread evenly over the values of a node label.

use std::sync::Arc;

use super::{Plugin, Verdict, refuse};
use crate::cluster::{
    ClusterState, NodeInfo, PodChange, PodInfo, SpreadConstraint, Subject, Tally,
};

/// The skew limits of a pod, one for each `DoNotSchedule` constraint.
pub(super) struct Prepared(Vec<SkewLimit>);

/// One constraint's pod counts by domain, and the skew that it allows.
struct SkewLimit {
    tally: Arc<Tally>,
    min_domains: usize,
    /// How many more pods than `least` a domain may have before this pod is added.
    lead: i64,
    /// The lowest pod count of any domain.
    least: i64,
}

impl SkewLimit {
    /// Recomputes the lowest pod count of any domain.
    fn update_least(&mut self) {
        let Tally { pods, nodes, .. } = &*self.tally;
        // The minimum is 0 if some domain has no matching pod, or if there are fewer domains than
        // `minDomains`.
        self.least = if pods.domains() < nodes.domains().max(self.min_domains) {
            0
        } else {
            pods.least()
        };
    }
}

/// Returns true if `other` counts for `pod`'s constraint: it matches the selector in the same
/// namespace, and is not terminating.
fn counts_toward(constraint: &SpreadConstraint, pod: &PodInfo, other: &PodInfo) -> bool {
    other.key.namespace == pod.key.namespace
        && !other.is_terminating()
        && constraint.selector.matches(other.labels())
}

/// Returns true if a change of another pod alters a count of the pod's required constraints. One
/// pod fewer makes room in its domain, and one more in the emptiest domain makes room in all
/// others.
pub(super) fn may_turn(pod: &PodInfo, change: &PodChange) -> bool {
    required(pod).any(|constraint| {
        let counts = |other: &Option<Arc<PodInfo>>| {
            other
                .as_ref()
                .is_some_and(|other| counts_toward(constraint, pod, other))
        };
        counts(&change.before) != counts(&change.after)
    })
}

/// Returns the pod's `DoNotSchedule` spread constraints.
fn required(pod: &PodInfo) -> impl Iterator<Item = &SpreadConstraint> {
    pod.spread.iter().filter(|constraint| constraint.required)
}

/// Counts the matching pods by domain for each required spread constraint.
pub(super) fn prepare(cluster: &ClusterState, pod: &PodInfo) -> Prepared {
    let limit = |constraint: &SpreadConstraint| {
        let tally = cluster.tally(Subject::spread(pod, constraint), &constraint.topology_key);
        let lead = constraint.max_skew - i64::from(constraint.selector.matches(pod.labels()));
        let mut limit = SkewLimit {
            tally,
            min_domains: constraint.min_domains,
            lead,
            least: 0,
        };
        limit.update_least();
        limit
    };
    Prepared(required(pod).map(limit).collect())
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
        for limit in self
            .0
            .iter_mut()
            .filter(|limit| limit.tally.subject.means(other, cluster.namespaces()))
        {
            limit.tally.shift_pod(other, node, by, cluster.namespaces());
            limit.update_least();
        }
    }
}

/// Rejects a node that lacks a constraint's topology label, or on which the pod would exceed
/// `maxSkew`.
pub(super) fn filter(prepared: &Prepared, node: &NodeInfo) -> Verdict {
    const MISMATCH: &str = "node(s) didn't match pod topology spread constraints";
    for limit in &prepared.0 {
        let Some(here) = limit.tally.at(node) else {
            return refuse!(
                Plugin::PodTopologySpread,
                format!("{MISMATCH} (missing required label)"),
                false
            );
        };
        if here - limit.least > limit.lead {
            return refuse!(Plugin::PodTopologySpread, MISMATCH, true);
        }
    }
    Ok(())
}
