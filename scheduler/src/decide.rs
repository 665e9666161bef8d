//! The decision for one pod: filter, score, choose. Pure, but for the dice that break ties.

mod unfit;

use std::borrow::Cow;
use std::collections::HashMap;

pub(crate) use unfit::{Reasons, Rejections};
pub use unfit::{Unfit, histogram};

use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::filters::{self, Rejection};
use crate::{metrics, scores};

/// Clusters smaller than this are always evaluated whole.
const MIN_NODES: usize = 100;

/// How many nodes that do are enough to choose from: of big clusters a share that falls from half to a twentieth.
pub fn enough(nodes: usize) -> usize {
    enough_by(nodes, 0)
}

/// The same as a profile sets it; 0 for none.
pub(crate) fn enough_by(nodes: usize, percent: u8) -> usize {
    if nodes < MIN_NODES {
        return nodes;
    }
    let percent = match percent {
        0 => 50usize.saturating_sub(nodes / 125).max(5),
        percent => usize::from(percent),
    };
    (nodes * percent / 100).max(MIN_NODES)
}

/// The best of them; `dice(n)` chooses among n equals.
pub fn best<Node>(choices: &[(Node, i64)], mut dice: impl FnMut(usize) -> usize) -> Option<&Node> {
    let highest = choices.iter().map(|(_, score)| *score).max()?;
    let best: Vec<&Node> = choices.iter().filter(|(_, score)| *score == highest).map(|(node, _)| node).collect();
    Some(best[dice(best.len()) % best.len()])
}

/// The best node for the pod. Looking begins at the node `start` (modulo their number), so that in big clusters all get
/// their turn; `dice(n)` chooses among n equals.
pub fn decide(
    cluster: &ClusterState,
    pod: &PodInfo,
    start: usize,
    dice: impl FnMut(usize) -> usize,
) -> Result<String, Unfit> {
    let choices = survey(cluster, pod, start).map_err(|rejections| rejections.unfit(cluster))?;
    Ok(best(&choices, dice).map(|node| node.name().to_owned()).unwrap_or_default())
}

/// The nodes among which to choose.
pub(crate) fn survey<'a>(
    cluster: &'a ClusterState,
    pod: &PodInfo,
    start: usize,
) -> Result<Vec<(&'a NodeInfo, i64)>, Rejections<'a>> {
    let nodes = cluster.node_count();
    let enough = enough_by(nodes, pod.profile().enough);
    let status = |passed| if passed { "Success" } else { "Unschedulable" };
    let began = tokio::time::Instant::now();
    let prepared = filters::prepare(cluster, pod);
    let began = metrics::step("PreFilter", pod, status(prepared.obstacle().is_none()), began);
    if let Some(rejection) = prepared.obstacle() {
        return Err(Rejections::Everywhere(rejection.clone()));
    }
    let evaluate = |node: &NodeInfo| filters::evaluate(cluster, &prepared, pod, node);
    // Room was made there for this pod.
    let promised = cluster.promised(pod);
    if let Some(node) = promised.filter(|node| evaluate(node).is_ok()) {
        return Ok(vec![(node, 0)]);
    }
    let mut rejections = Vec::new();
    let mut feasible = Vec::with_capacity(enough);
    for node in cluster.nodes_from(start) {
        match evaluate(node) {
            Ok(()) => feasible.push(node),
            // Reasons are only wanted where no node does.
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

/// What the filters have against nodes, and what extenders have against the others.
pub(crate) fn rejections_with<'a>(
    cluster: &'a ClusterState,
    pod: &PodInfo,
    by_extenders: Vec<(String, Rejection)>,
) -> Rejections<'a> {
    let prepared = filters::prepare(cluster, pod);
    let mut by_extenders: HashMap<String, Rejection> = by_extenders.into_iter().collect();
    let refused = |node: &'a NodeInfo| {
        let rejection = filters::evaluate(cluster, &prepared, pod, node).err();
        Some((node, rejection.or_else(|| by_extenders.remove(node.name()).map(Cow::Owned))?))
    };
    Rejections::ByNodes(cluster.nodes().filter_map(refused).collect())
}

/// Whether a node still does, after others were placed.
pub fn still_does(cluster: &ClusterState, pod: &PodInfo, node: &str) -> bool {
    cluster
        .node(node)
        .is_some_and(|node| filters::evaluate(cluster, &filters::prepare(cluster, pod), pod, node).is_ok())
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::released::Choices;
