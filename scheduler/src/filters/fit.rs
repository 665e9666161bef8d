//! The node must have free what the pod asks for.

use std::borrow::Cow;
use std::sync::OnceLock;

use super::{Plugin, Rejection, Verdict};
use crate::cluster::{NodeInfo, PodInfo, Resources};

/// What every node has and may lack. A set of them is a number with a bit for each.
const USUAL: [&str; 4] = ["Too many pods", "Insufficient cpu", "Insufficient memory", "Insufficient ephemeral-storage"];

pub(super) fn filter(pod: &PodInfo, node: &NodeInfo) -> Verdict {
    beside(pod, node, &node.requested, node.pods.len())
}

/// The same if the node had so many pods, which take so much.
pub(super) fn beside(pod: &PodInfo, node: &NodeInfo, taken: &Resources, pods: usize) -> Verdict {
    static REJECTIONS: [[OnceLock<Rejection>; 2]; 1 << USUAL.len()] = [const { [const { OnceLock::new() }; _] }; _];
    let (asked, all) = (&pod.requests, &node.allocatable);
    let pods = i64::try_from(pods).unwrap_or(i64::MAX);
    let mut resolvable = true;
    let mut lacks = |asked: i64, allocatable: i64, taken: i64| {
        let is_lacking = asked > 0 && asked > allocatable - taken;
        resolvable &= !is_lacking || asked <= allocatable;
        is_lacking
    };
    // A pod that is already counted here, as a nominated one is, does not stand in its own way.
    let usual = usize::from(pods >= all.pods && pods - i64::from(node.pods.contains_key(&pod.key)) >= all.pods)
        | usize::from(lacks(asked.milli_cpu, all.milli_cpu, taken.milli_cpu)) << 1
        | usize::from(lacks(asked.memory, all.memory, taken.memory)) << 2
        | usize::from(lacks(asked.ephemeral_storage, all.ephemeral_storage, taken.ephemeral_storage)) << 3;
    if usual == 0 && asked.scalars.is_empty() {
        return Ok(());
    }
    let mut others = Vec::new();
    for (name, asked) in &asked.scalars {
        let of = |resources: &Resources| resources.scalars.get(name).copied().unwrap_or_default();
        if lacks(*asked, of(all), of(taken)) {
            others.push(format!("Insufficient {name}"));
        }
    }
    let is_usual = others.is_empty();
    let rejection = || {
        let lacking = USUAL.iter().enumerate().filter(|(bit, _)| usual & (1 << bit) != 0);
        let reasons = lacking.map(|(_, reason)| (*reason).to_owned()).chain(others).collect();
        Rejection { plugin: Plugin::NodeResourcesFit, reasons, resolvable }
    };
    match (usual, is_usual) {
        (0, true) => Ok(()),
        (_, true) => Err(Cow::Borrowed(REJECTIONS[usual][usize::from(resolvable)].get_or_init(rejection))),
        (_, false) => Err(Cow::Owned(rejection())),
    }
}
