//! The decision for one pod: filter, score, choose. Pure, but for the dice that break ties.

mod unfit;

use std::borrow::Cow;
use std::collections::HashMap;

pub(crate) use unfit::{Reasons, Rejections};
pub use unfit::{Unfit, histogram};

use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::filters::{self, Rejection};
use crate::{metrics, scores};

/// The search stops at no fewer than this many feasible nodes, so a smaller cluster is always
/// searched in full.
const MIN_NODES: usize = 100;

/// Returns how many feasible nodes to find before the search stops: all of a small cluster, and a
/// share of a large one that falls from 50% to 5% with its size.
pub fn enough(nodes: usize) -> usize {
    feasible_nodes_to_find(nodes, 0)
}

/// Returns how many feasible nodes to find, given a profile's `percentageOfNodesToScore`. 0 selects
/// the default of [`enough`].
pub(crate) fn feasible_nodes_to_find(nodes: usize, percent: u8) -> usize {
    if nodes < MIN_NODES {
        return nodes;
    }
    let percent = match percent {
        0 => 50usize.saturating_sub(nodes / 125).max(5),
        percent => usize::from(percent),
    };
    (nodes * percent / 100).max(MIN_NODES)
}

/// Returns the node with the highest score. `random_index(n)` picks one of `n` tied nodes.
pub fn best<Node>(
    choices: &[(Node, i64)],
    mut random_index: impl FnMut(usize) -> usize,
) -> Option<&Node> {
    let highest = choices.iter().map(|(_, score)| *score).max()?;
    let best: Vec<&Node> = choices
        .iter()
        .filter(|(_, score)| *score == highest)
        .map(|(node, _)| node)
        .collect();
    Some(best[random_index(best.len()) % best.len()])
}

/// Returns the name of the best node for the pod, or why none fits. The search begins at node
/// number `start` and wraps around, so that every node of a large cluster gets its turn.
/// `random_index(n)` picks one of `n` tied nodes.
pub fn decide(
    cluster: &ClusterState,
    pod: &PodInfo,
    start: usize,
    random_index: impl FnMut(usize) -> usize,
) -> Result<String, Unfit> {
    let choices =
        filter_and_score(cluster, pod, start).map_err(|rejections| rejections.unfit(cluster))?;
    Ok(best(&choices, random_index)
        .map(|node| node.name().to_owned())
        .unwrap_or_default())
}

/// Filters the nodes from number `start` on until enough are feasible, and returns those with their
/// scores. If none is, returns the rejections. A nominated node that fits is returned alone.
pub(crate) fn filter_and_score<'a>(
    cluster: &'a ClusterState,
    pod: &PodInfo,
    start: usize,
) -> Result<Vec<(&'a NodeInfo, i64)>, Rejections<'a>> {
    let nodes = cluster.node_count();
    let enough = feasible_nodes_to_find(nodes, pod.profile().enough);
    let status = |passed| if passed { "Success" } else { "Unschedulable" };
    let began = tokio::time::Instant::now();
    let prepared = filters::prepare(cluster, pod);
    let began = metrics::step(
        "PreFilter",
        pod,
        status(prepared.obstacle().is_none()),
        began,
    );
    if let Some(rejection) = prepared.obstacle() {
        return Err(Rejections::Everywhere(rejection.clone()));
    }
    let evaluate = |node: &NodeInfo| filters::evaluate(cluster, &prepared, pod, node);
    // Preemption has made room for this pod on its nominated node, so try that first.
    let promised = cluster.promised(pod);
    if let Some(node) = promised.filter(|node| evaluate(node).is_ok()) {
        return Ok(vec![(node, 0)]);
    }
    let mut rejections = Vec::new();
    let mut feasible = Vec::with_capacity(enough);
    for node in cluster.nodes_from(start) {
        match evaluate(node) {
            Ok(()) => feasible.push(node),
            // The reasons are needed only if no node fits.
            Err(rejection) if feasible.is_empty() => rejections.push((node, rejection)),
            Err(_) => {}
        }
        if feasible.len() >= enough {
            break;
        }
    }
    let began = metrics::step("Filter", pod, status(!feasible.is_empty()), began);
    match feasible.as_slice() {
        [] => return Err(Rejections::ByNodes(rejections)),
        [only] => return Ok(vec![(*only, 0)]),
        _ => {}
    }
    let scores = scores::score(cluster, pod, &feasible);
    metrics::step("Score", pod, "Success", began);
    Ok(feasible.into_iter().zip(scores).collect())
}

/// Returns why each node is rejected: by a filter, or otherwise by an extender.
pub(crate) fn rejections_with<'a>(
    cluster: &'a ClusterState,
    pod: &PodInfo,
    by_extenders: Vec<(String, Rejection)>,
) -> Rejections<'a> {
    let prepared = filters::prepare(cluster, pod);
    let mut by_extenders: HashMap<String, Rejection> = by_extenders.into_iter().collect();
    let refused = |node: &'a NodeInfo| {
        let rejection = filters::evaluate(cluster, &prepared, pod, node).err();
        Some((
            node,
            rejection.or_else(|| by_extenders.remove(node.name()).map(Cow::Owned))?,
        ))
    };
    Rejections::ByNodes(cluster.nodes().filter_map(refused).collect())
}

/// Returns true if the node still passes every filter for the pod, after other pods were placed.
pub fn still_does(cluster: &ClusterState, pod: &PodInfo, node: &str) -> bool {
    cluster.node(node).is_some_and(|node| {
        filters::evaluate(cluster, &filters::prepare(cluster, pod), pod, node).is_ok()
    })
}

#[cfg(test)]
mod tests;
