//! Scores: which of the nodes that do is the best, by upstream's plugins and weights.
//!
//! Each plugin gives each node 0 to 100; the sums weigh them.

mod image_locality;
mod node_affinity;
mod pod_affinity;
mod resources;
mod sharing;
mod spread;
mod taints;

pub(crate) use image_locality::normalized;

use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::devices::Demand;
use crate::profile::Profile;

/// The highest score that one plugin gives a node.
pub const MAX: i64 = 100;
/// Upstream's weight of DynamicResources.
const DEVICES_WEIGHT: i64 = 2;
/// It outweighs all other plugins together, at their usual weights.
const SHARING_WEIGHT: i64 = 100;

/// Returns each node's total score, the weighted sum over all plugins, in the order of `nodes`.
pub fn score(cluster: &ClusterState, pod: &PodInfo, nodes: &[&NodeInfo]) -> Vec<i64> {
    let profile @ Profile { weights, .. } = pod.profile();
    let mut sums = vec![0; nodes.len()];
    let mut add = |weight: i64, scores: Vec<i64>| {
        for (sum, score) in sums.iter_mut().zip(scores) {
            *sum += weight * score;
        }
    };
    let each = |score: &dyn Fn(&NodeInfo) -> i64| {
        nodes.iter().map(|node| score(node)).collect::<Vec<i64>>()
    };
    if weights.resources != 0 {
        add(
            weights.resources,
            each(&|node| resources::allocated(profile, pod, node)),
        );
    }
    if weights.balance != 0 && !pod.requests.asks_for_nothing() {
        add(
            weights.balance,
            each(&|node| resources::balanced(pod, node)),
        );
    }
    if weights.images != 0 {
        add(weights.images, image_locality::scores(cluster, pod, nodes));
    }
    if weights.taints != 0 {
        add(
            weights.taints,
            share_of_highest(each(&|node| taints::intolerable(pod, node)), true),
        );
    }
    if weights.node_affinity != 0 && node_affinity::has_preferences(pod) {
        add(
            weights.node_affinity,
            share_of_highest(each(&|node| node_affinity::score(pod, node)), false),
        );
    }
    if weights.pod_affinity != 0
        && let Some(scores) = pod_affinity::scores(cluster, pod, nodes)
    {
        add(weights.pod_affinity, scores);
    }
    if weights.spread != 0
        && let Some(scores) = spread::scores(cluster, pod, nodes)
    {
        add(weights.spread, scores);
    }
    if let Some(demand) = Demand::of(cluster, pod)
        .ok()
        .flatten()
        .filter(Demand::has_alternatives)
    {
        add(
            DEVICES_WEIGHT,
            share_of_highest(each(&|node| demand.score(cluster, node)), false),
        );
    }
    if sharing::applies(cluster, pod) {
        add(SHARING_WEIGHT, each(&sharing::score));
    }
    sums
}

/// Scales the scores so that the highest is 100. With `reverse`, subtracts each from 100, so that
/// the lowest is the best.
fn share_of_highest(mut scores: Vec<i64>, reverse: bool) -> Vec<i64> {
    let highest = scores.iter().copied().max().unwrap_or_default();
    for score in &mut scores {
        let share = if highest == 0 {
            0
        } else {
            MAX * *score / highest
        };
        *score = if reverse { MAX - share } else { share };
    }
    scores
}

#[cfg(test)]
mod tests;
