//! Nodes that the pod prefers by their labels.

use k8s_openapi::api::core::v1::PreferredSchedulingTerm;

use crate::cluster::{NodeInfo, PodInfo};
use crate::filters::matches_term;

/// Returns the preferred node affinity terms of the pod and of its scheduler profile.
fn preferences(pod: &PodInfo) -> impl Iterator<Item = &PreferredSchedulingTerm> {
    let own = pod
        .spec()
        .affinity
        .as_ref()
        .and_then(|affinity| affinity.node_affinity.as_ref());
    let both = own.into_iter().chain([&pod.profile().added_affinity]);
    both.filter_map(|affinity| {
        affinity
            .preferred_during_scheduling_ignored_during_execution
            .as_ref()
    })
    .flatten()
}

pub(super) fn has_preferences(pod: &PodInfo) -> bool {
    preferences(pod).next().is_some()
}

/// Sums the weights of the preferred terms that the node matches.
pub(super) fn score(pod: &PodInfo, node: &NodeInfo) -> i64 {
    let met = preferences(pod).filter(|term| matches_term(&term.preference, node));
    met.map(|term| i64::from(term.weight)).sum()
}
