//! Free nodes before full ones, and CPU and memory used up evenly.

use super::MAX;
use crate::cluster::{NodeInfo, PodInfo};
use crate::profile::{Packing, Profile};

/// Scores a node by its resource utilization with the pod on it: the weighted mean over the
/// resources, by the profile's strategy.
pub(super) fn allocated(profile: &Profile, pod: &PodInfo, node: &NodeInfo) -> i64 {
    let (asked, taken, all) = (
        &pod.score_requests,
        &node.score_requested,
        &node.allocatable,
    );
    let is_shaped = matches!(profile.packing, Packing::RequestedToCapacityRatio(_));
    let (mut sum, mut weights) = (0, 0);
    let mut count = |weight: i64, used: i64, all: i64| {
        let Some(score) = (all > 0).then(|| packed(&profile.packing, used.min(all), all)) else {
            return;
        };
        if score > 0 || !is_shaped {
            (sum, weights) = (sum + score * weight, weights + weight);
        }
    };
    if profile.packed.is_empty() {
        count(1, asked.milli_cpu + taken.milli_cpu, all.milli_cpu);
        count(1, asked.memory + taken.memory, all.memory);
    }
    for (name, weight) in &profile.packed {
        // A pod that needs no GPU does not care how many are free.
        if asked.amount(name) > 0 || !all.scalars.contains_key(name) {
            count(
                *weight,
                asked.amount(name).saturating_add(taken.amount(name)),
                all.amount(name),
            );
        }
    }
    let rounding = if is_shaped { weights / 2 } else { 0 };
    (sum + rounding).checked_div(weights).unwrap_or_default()
}

/// Scores one resource from 0 to 100 by the strategy, when `used` out of `all` is requested.
fn packed(packing: &Packing, used: i64, all: i64) -> i64 {
    let share = |part: i64| part.saturating_mul(MAX) / all;
    match packing {
        Packing::LeastAllocated => share(all - used),
        Packing::MostAllocated => share(used),
        Packing::RequestedToCapacityRatio(shape) => {
            let (below, above) =
                shape.split_at(shape.partition_point(|(point, _)| *point < share(used)));
            match (below.last(), above.first()) {
                (Some((from, low)), Some((to, high))) => {
                    low + (high - low) * (share(used) - from) / (to - from)
                }
                (one, other) => one.or(other).map_or(0, |(_, score)| *score),
            }
        }
    }
}

/// Scores a node up to 100 by how close its CPU and memory utilization would be to each other with
/// the pod on it.
pub(super) fn balanced(pod: &PodInfo, node: &NodeInfo) -> i64 {
    let used = |asked: i64, taken: i64, all: i64| {
        (all > 0).then(|| ((asked + taken) as f64 / all as f64).min(1.0))
    };
    let (asked, taken, all) = (&pod.requests, &node.requested, &node.allocatable);
    let cpu = used(asked.milli_cpu, taken.milli_cpu, all.milli_cpu);
    let memory = used(asked.memory, taken.memory, all.memory);
    // The standard deviation of two shares is half their distance.
    let deviation = cpu
        .zip(memory)
        .map_or(0.0, |(cpu, memory)| (cpu - memory).abs() / 2.0);
    ((1.0 - deviation) * MAX as f64) as i64
}
