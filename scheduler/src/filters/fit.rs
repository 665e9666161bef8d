//! The node must have free what the pod asks for.

use std::borrow::Cow;
use std::sync::OnceLock;

use super::{Plugin, Rejection, Verdict};
use crate::cluster::{NodeInfo, PodInfo, Resources};

/// The rejection reasons for the resources that every node has. Bit `i` of a mask stands for reason
/// `i`.
const STANDARD_REASONS: [&str; 4] = [
    "Too many pods",
    "Insufficient cpu",
    "Insufficient memory",
    "Insufficient ephemeral-storage",
];

/// Rejects a node whose free resources do not cover the pod's requests.
pub(super) fn filter(pod: &PodInfo, node: &NodeInfo) -> Verdict {
    filter_with_usage(pod, node, &node.requested, node.pods.len())
}

/// Checks that the pod's requests fit on the node, supposing that it runs `pods` pods that request
/// `taken` in total.
pub(super) fn filter_with_usage(
    pod: &PodInfo,
    node: &NodeInfo,
    taken: &Resources,
    pods: usize,
) -> Verdict {
    static REJECTIONS: [[OnceLock<Rejection>; 2]; 1 << STANDARD_REASONS.len()] =
        [const { [const { OnceLock::new() }; _] }; _];
    let (asked, all) = (&pod.requests, &node.allocatable);
    let pods = i64::try_from(pods).unwrap_or(i64::MAX);
    let mut resolvable = true;
    let mut lacks = |asked: i64, allocatable: i64, taken: i64| {
        let is_lacking = asked > 0 && asked > allocatable - taken;
        resolvable &= !is_lacking || asked <= allocatable;
        is_lacking
    };
    // A pod that is already counted here, as a nominated one is, does not stand in its own way.
    let lacking_mask = usize::from(
        pods >= all.pods && pods - i64::from(node.pods.contains_key(&pod.key)) >= all.pods,
    ) | usize::from(lacks(asked.milli_cpu, all.milli_cpu, taken.milli_cpu)) << 1
        | usize::from(lacks(asked.memory, all.memory, taken.memory)) << 2
        | usize::from(lacks(
            asked.ephemeral_storage,
            all.ephemeral_storage,
            taken.ephemeral_storage,
        )) << 3;
    if lacking_mask == 0 && asked.scalars.is_empty() {
        return Ok(());
    }
    let mut extended_reasons = Vec::new();
    for (name, asked) in &asked.scalars {
        let of = |resources: &Resources| resources.scalars.get(name).copied().unwrap_or_default();
        let is_claimed = of(all) == 0
            && pod
                .device_classes()
                .iter()
                .any(|(resource, _)| resource == name);
        if !is_claimed && lacks(*asked, of(all), of(taken)) {
            extended_reasons.push(format!("Insufficient {name}"));
        }
    }
    let is_standard_only = extended_reasons.is_empty();
    let rejection = || {
        let lacking = STANDARD_REASONS
            .iter()
            .enumerate()
            .filter(|(bit, _)| lacking_mask & (1 << bit) != 0);
        let reasons = lacking
            .map(|(_, reason)| (*reason).to_owned())
            .chain(extended_reasons)
            .collect();
        Rejection {
            plugin: Plugin::NodeResourcesFit,
            reasons,
            resolvable,
        }
    };
    match (lacking_mask, is_standard_only) {
        (0, true) => Ok(()),
        (_, true) => Err(Cow::Borrowed(
            REJECTIONS[lacking_mask][usize::from(resolvable)].get_or_init(rejection),
        )),
        (_, false) => Err(Cow::Owned(rejection())),
    }
}
