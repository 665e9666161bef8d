//! The decision for one pod: filter, score, choose. Pure, but for the dice that break ties.

use std::collections::BTreeSet;

use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::filters::{self, Plugin, Rejection};
use crate::scores;

/// Clusters smaller than this are always looked at whole.
const LOOK_AT_LEAST: usize = 100;

/// Why a pod has no node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfit {
    /// The nodes that were looked at, with what they lack.
    pub rejections: Vec<(String, Rejection)>,
    /// What the pod lacks wherever it is, so that no node was looked at.
    pub everywhere: Option<Rejection>,
    pub nodes: usize,
}

impl Unfit {
    pub fn plugins(&self) -> BTreeSet<Plugin> {
        let rejections = self.rejections.iter().map(|(_, rejection)| rejection);
        // Collecting would sort them all first.
        let mut plugins = BTreeSet::new();
        plugins.extend(rejections.chain(&self.everywhere).map(|rejection| rejection.plugin));
        plugins
    }

    /// Upstream's text, without the part on preemption.
    pub fn message(&self) -> String {
        if self.nodes == 0 {
            return "no nodes available to schedule pods".to_owned();
        }
        if let Some(rejection) = &self.everywhere {
            return format!("0/{} nodes are available: {}.", self.nodes, rejection.reasons.join(", "));
        }
        let reasons = self.rejections.iter().flat_map(|(_, rejection)| &rejection.reasons);
        histogram(self.nodes, reasons.map(String::as_str))
    }
}

/// `0/3 nodes are available: 1 Insufficient cpu, 2 Too many pods.`: reasons counted, and sorted as texts.
pub fn histogram<'a>(nodes: usize, reasons: impl Iterator<Item = &'a str>) -> String {
    let mut counts = std::collections::BTreeMap::<&str, usize>::new();
    for reason in reasons {
        *counts.entry(reason).or_default() += 1;
    }
    let mut texts: Vec<String> = counts.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    texts.sort();
    match texts.is_empty() {
        true => format!("0/{nodes} nodes are available:"),
        false => format!("0/{nodes} nodes are available: {}.", texts.join(", ")),
    }
}

/// How many nodes that do are enough to choose from: of big clusters a share that falls from half to a twentieth.
/// `percent` is the profile's wish; 0: none.
pub fn enough(nodes: usize, percent: u8) -> usize {
    if nodes < LOOK_AT_LEAST {
        return nodes;
    }
    let percent = match percent {
        0 => 50usize.saturating_sub(nodes / 125).max(5),
        percent => usize::from(percent),
    };
    (nodes * percent / 100).max(LOOK_AT_LEAST)
}

/// The nodes that do, with what they are worth; never none.
pub type Choices = Vec<(String, i64)>;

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
    let choices = survey(cluster, pod, start)?;
    Ok(best(&choices, dice).map(|node| node.name().to_owned()).unwrap_or_default())
}

/// The nodes among which to choose.
pub fn survey<'a>(cluster: &'a ClusterState, pod: &PodInfo, start: usize) -> Result<Vec<(&'a NodeInfo, i64)>, Unfit> {
    let nodes = cluster.node_count();
    let enough = enough(nodes, pod.profile().enough);
    let unfit = |rejections, everywhere| Unfit { rejections, everywhere, nodes };
    let prepared = filters::prepare(cluster, pod).map_err(|rejection| unfit(Vec::new(), Some(rejection)))?;
    let judge = |node: &NodeInfo| match &cluster.with_nominated(node, pod) {
        Some(crowded) => filters::local(pod, crowded).and_then(|()| filters::filter(cluster, &prepared, pod, node)),
        None => filters::filter(cluster, &prepared, pod, node),
    };
    // Room was made there for this pod.
    let promised = cluster.promised(pod);
    if let Some(node) = promised.filter(|node| judge(node).is_ok()) {
        return Ok(vec![(node, 0)]);
    }
    let mut rejections = Vec::new();
    let mut feasible = Vec::with_capacity(enough);
    for node in cluster.nodes_from(start) {
        match judge(node) {
            Ok(()) => feasible.push(node),
            // Reasons are only wanted where no node does.
            Err(rejection) if feasible.is_empty() => rejections.push((node, rejection)),
            Err(_) => {}
        }
        if feasible.len() >= enough {
            break;
        }
    }
    match feasible.as_slice() {
        [] => {
            let named = rejections.into_iter().map(|(node, rejection)| (node.name().to_owned(), rejection));
            return Err(unfit(named.collect(), None));
        }
        [only] => return Ok(vec![(*only, 0)]),
        _ => {}
    }
    let scores = scores::score(cluster, pod, &feasible);
    Ok(feasible.into_iter().zip(scores).collect())
}

/// Whether a node still does, after others were placed.
pub fn still_does(cluster: &ClusterState, pod: &PodInfo, node: &str) -> bool {
    let Some((node, prepared)) = cluster.node(node).zip(filters::prepare(cluster, pod).ok()) else { return false };
    let is_free = cluster.with_nominated(node, pod).is_none_or(|crowded| filters::local(pod, &crowded).is_ok());
    is_free && filters::filter(cluster, &prepared, pod, node).is_ok()
}

#[cfg(test)]
mod tests;
