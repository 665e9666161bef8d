//! Even spreading where it is preferred but not required.
//!
//! A pod without constraints of its own is spread, with those of its controller, over hosts and
//! zones: upstream's default constraints (skew 3 over hosts, 5 over zones).

use std::sync::Arc;

use super::MAX;
use crate::cluster::{ClusterState, Counts, NodeInfo, PodInfo, Subject, Tally};

const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// A soft spread constraint: the matching pods' counts by domain, and its `maxSkew`.
struct Preference {
    tally: Arc<Tally>,
    max_skew: i64,
}

/// Returns the pod's `ScheduleAnyway` constraints. A pod with a controller and no constraints at
/// all gets the defaults.
fn preferences(cluster: &ClusterState, pod: &PodInfo) -> Vec<Preference> {
    let preference = |subject, key: &str, max_skew| Preference {
        tally: cluster.tally(subject, key),
        max_skew,
    };
    if !pod.spread.is_empty() {
        let soft = pod.spread.iter().filter(|constraint| !constraint.required);
        return soft
            .map(|soft| {
                preference(
                    Subject::spread(pod, soft),
                    &soft.topology_key,
                    soft.max_skew,
                )
            })
            .collect();
    }
    let Some(controller) = pod.controller() else {
        return Vec::new();
    };
    let siblings = Subject::Siblings(controller.to_owned());
    match &pod.profile().default_spread {
        Some(given) => given
            .iter()
            .map(|(key, skew)| preference(siblings.clone(), key, *skew))
            .collect(),
        None => vec![
            preference(siblings.clone(), HOSTNAME_LABEL, 3),
            preference(siblings, ZONE_LABEL, 5),
        ],
    }
}

/// Scores each node from 0 to 100, higher where its domains have fewer matching pods. Returns
/// `None` without soft constraints.
pub(super) fn scores(
    cluster: &ClusterState,
    pod: &PodInfo,
    nodes: &[&NodeInfo],
) -> Option<Vec<i64>> {
    let preferences = preferences(cluster, pod);
    if preferences.is_empty() {
        return None;
    }
    let explicit = !pod.spread.is_empty() || pod.profile().default_spread.is_some();
    // With explicit constraints a node without one of the labels gets nothing; the defaults skip
    // what it lacks.
    let ignored = |node: &NodeInfo| {
        explicit
            && preferences
                .iter()
                .any(|preference| node.domain(preference.tally.topology).is_none())
    };
    let mut sums = vec![0.0; nodes.len()];
    for preference in &preferences {
        let mut candidates = Counts::default();
        for domain in nodes
            .iter()
            .filter_map(|node| node.domain(preference.tally.topology))
        {
            candidates.add(domain, 1);
        }
        // A pod weighs more in a topology with many domains, where the counts per domain are small.
        let weight = (candidates.domains() as f64 + 2.0).ln();
        for (sum, node) in sums.iter_mut().zip(nodes) {
            if let Some(count) = preference.tally.at(node) {
                *sum += count as f64 * weight + (preference.max_skew - 1) as f64;
            }
        }
    }
    let sums: Vec<Option<i64>> = sums
        .into_iter()
        .zip(nodes)
        .map(|(sum, node)| (!ignored(node)).then_some(sum.round() as i64))
        .collect();
    let lowest = sums.iter().copied().flatten().min().unwrap_or_default();
    let highest = sums.iter().copied().flatten().max().unwrap_or_default();
    let normalized = |sum: Option<i64>| match sum {
        None => 0,
        Some(_) if highest == 0 => MAX,
        Some(sum) => MAX * (highest + lowest - sum) / highest,
    };
    Some(sums.into_iter().map(normalized).collect())
}
