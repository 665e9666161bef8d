//! The node must have free what the pod asks for.

use super::{Plugin, Reasons, Rejection};
use crate::cluster::{NodeInfo, PodInfo};

pub(super) fn filter(pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
    let mut reasons = Reasons::new();
    let mut resolvable = true;
    let pods = i64::try_from(node.pods.len()).unwrap_or(i64::MAX);
    // A pod that is already counted here, as a nominated one is, does not stand in its own way.
    if pods >= node.allocatable.pods && pods - i64::from(node.pods.contains_key(&pod.key)) >= node.allocatable.pods {
        reasons.push("Too many pods".into());
    }
    let mut lacks = |asked: i64, allocatable: i64, taken: i64| {
        resolvable &= asked <= allocatable.max(0);
        asked > 0 && asked > allocatable - taken
    };
    let (asked, all, taken) = (&pod.requests, &node.allocatable, &node.requested);
    if lacks(asked.milli_cpu, all.milli_cpu, taken.milli_cpu) {
        reasons.push("Insufficient cpu".into());
    }
    if lacks(asked.memory, all.memory, taken.memory) {
        reasons.push("Insufficient memory".into());
    }
    if lacks(asked.ephemeral_storage, all.ephemeral_storage, taken.ephemeral_storage) {
        reasons.push("Insufficient ephemeral-storage".into());
    }
    for (name, asked) in &asked.scalars {
        let of = |resources: &crate::cluster::Resources| resources.scalars.get(name).copied().unwrap_or_default();
        if lacks(*asked, of(all), of(taken)) {
            reasons.push(format!("Insufficient {name}").into());
        }
    }
    match reasons.is_empty() {
        true => Ok(()),
        false => Err(Rejection { plugin: Plugin::NodeResourcesFit, reasons, resolvable }),
    }
}
