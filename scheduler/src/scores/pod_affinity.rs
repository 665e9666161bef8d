//! Nodes near pods that this one likes or that like it, and far from those that do not.

use super::MAX;
use crate::cluster::{ClusterState, Counts, NodeInfo, PodInfo, Subject};

/// Scores each node from 0 to 100 by the pod's preferred affinity and anti-affinity, and by other
/// pods' terms that match it. Returns `None` if no term applies.
pub(super) fn scores(
    cluster: &ClusterState,
    pod: &PodInfo,
    nodes: &[&NodeInfo],
) -> Option<Vec<i64>> {
    let mut sums = None;
    let mut add = |topology, counts: &Counts, weight: i64| {
        for (sum, node) in sums
            .get_or_insert_with(|| vec![0; nodes.len()])
            .iter_mut()
            .zip(nodes)
        {
            *sum += node
                .domain(topology)
                .map_or(0, |domain| weight * counts.of(domain));
        }
    };
    for liked in &pod.preferred_affinity {
        let tally = cluster.tally(
            Subject::Meant(vec![liked.term.clone()]),
            &liked.term.topology_key,
        );
        add(tally.topology, &tally.pods, liked.weight);
    }
    cluster
        .liking(pod)
        .for_each(|(topology, weights)| add(topology, weights, 1));
    let sums: Vec<i64> = sums?;
    let lowest = sums.iter().copied().min().unwrap_or_default();
    let highest = sums.iter().copied().max().unwrap_or_default();
    let range = highest - lowest;
    Some(
        sums.into_iter()
            .map(|sum| {
                if range == 0 {
                    0
                } else {
                    MAX * (sum - lowest) / range
                }
            })
            .collect(),
    )
}
