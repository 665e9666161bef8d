//! Pods of one kind are spread evenly over the values of a node label.

use std::sync::Arc;

use super::{Plugin, Verdict, refuse};
use crate::cluster::{ClusterState, NodeInfo, PodChange, PodInfo, SpreadConstraint, Subject, Tally};

/// One for each required constraint.
pub(super) struct Prepared(Vec<Limit>);

struct Limit {
    tally: Arc<Tally>,
    min_domains: usize,
    /// How many pods more than the least used domain one may have before the pod comes.
    lead: i64,
    least: i64,
}

impl Limit {
    fn find_least(&mut self) {
        let Tally { pods, nodes, .. } = &*self.tally;
        // With fewer domains than asked for, the least used one counts as empty.
        self.least = if pods.domains() < nodes.domains().max(self.min_domains) { 0 } else { pods.least() };
    }
}

fn is_meant(constraint: &SpreadConstraint, pod: &PodInfo, other: &PodInfo) -> bool {
    other.key.namespace == pod.key.namespace && !other.is_terminating() && constraint.selector.matches(other.labels())
}

/// One less makes room where it was; one more, where the fewest are, makes room everywhere else.
pub(super) fn may_turn(pod: &PodInfo, change: &PodChange) -> bool {
    required(pod).any(|constraint| {
        let counts =
            |other: &Option<Arc<PodInfo>>| other.as_ref().is_some_and(|other| is_meant(constraint, pod, other));
        counts(&change.before) != counts(&change.after)
    })
}

fn required(pod: &PodInfo) -> impl Iterator<Item = &SpreadConstraint> {
    pod.spread.iter().filter(|constraint| constraint.required)
}

pub(super) fn prepare(cluster: &ClusterState, pod: &PodInfo) -> Prepared {
    let limit = |constraint: &SpreadConstraint| {
        let tally = cluster.tally(Subject::spread(pod, constraint), &constraint.topology_key);
        let lead = constraint.max_skew - i64::from(constraint.selector.matches(pod.labels()));
        let mut limit = Limit { tally, min_domains: constraint.min_domains, lead, least: 0 };
        limit.find_least();
        limit
    };
    Prepared(required(pod).map(limit).collect())
}

impl Prepared {
    /// Counts a pod of the node by so many more.
    pub(super) fn shift(&mut self, cluster: &ClusterState, other: &PodInfo, node: &NodeInfo, by: i64) {
        for limit in self.0.iter_mut().filter(|limit| limit.tally.subject.means(other, cluster.namespaces())) {
            limit.tally.shift_pod(other, node, by, cluster.namespaces());
            limit.find_least();
        }
    }
}

pub(super) fn filter(prepared: &Prepared, node: &NodeInfo) -> Verdict {
    const MISMATCH: &str = "node(s) didn't match pod topology spread constraints";
    for limit in &prepared.0 {
        let Some(here) = limit.tally.at(node) else {
            return refuse!(Plugin::PodTopologySpread, format!("{MISMATCH} (missing required label)"), false);
        };
        if here - limit.least > limit.lead {
            return refuse!(Plugin::PodTopologySpread, MISMATCH, true);
        }
    }
    Ok(())
}
