//! Upstream's plugins by name, switched on and off.

use super::Named;
use crate::filters::Plugin;
use crate::profile::{Profile, Weights};

type Weight = fn(&mut Weights) -> &mut i64;

/// What upstream's name of a plugin is here: a filter, a score, or both.
fn parts(name: &str) -> Option<(Option<Plugin>, Option<Weight>)> {
    Some(match name {
        "NodeUnschedulable" => (Some(Plugin::NodeUnschedulable), None),
        "NodeName" => (Some(Plugin::NodeName), None),
        "TaintToleration" => (
            Some(Plugin::TaintToleration),
            Some(|weights| &mut weights.taints),
        ),
        "NodeAffinity" => (
            Some(Plugin::NodeAffinity),
            Some(|weights| &mut weights.node_affinity),
        ),
        "NodePorts" => (Some(Plugin::NodePorts), None),
        "NodeResourcesFit" => (
            Some(Plugin::NodeResourcesFit),
            Some(|weights| &mut weights.resources),
        ),
        "NodeResourcesBalancedAllocation" => (None, Some(|weights| &mut weights.balance)),
        "ImageLocality" => (None, Some(|weights| &mut weights.images)),
        "VolumeRestrictions" => (Some(Plugin::VolumeRestrictions), None),
        "NodeVolumeLimits" => (Some(Plugin::NodeVolumeLimits), None),
        "VolumeBinding" => (Some(Plugin::VolumeBinding), None),
        "PodTopologySpread" => (
            Some(Plugin::PodTopologySpread),
            Some(|weights| &mut weights.spread),
        ),
        "InterPodAffinity" => (
            Some(Plugin::InterPodAffinity),
            Some(|weights| &mut weights.pod_affinity),
        ),
        // They are as they are.
        "PrioritySort" | "SchedulingGates" | "DefaultBinder" | "DefaultPreemption"
        | "VolumeZone" | "DynamicResources" => (None, None),
        _ => return None,
    })
}

const ALL: [&str; 14] = [
    "DefaultPreemption",
    "NodeUnschedulable",
    "NodeName",
    "TaintToleration",
    "NodeAffinity",
    "NodePorts",
    "NodeResourcesFit",
    "NodeResourcesBalancedAllocation",
    "ImageLocality",
    "VolumeRestrictions",
    "NodeVolumeLimits",
    "VolumeBinding",
    "PodTopologySpread",
    "InterPodAffinity",
];

pub(super) fn switch(
    profile: &mut Profile,
    point: &str,
    plugin: &Named,
    is_on: bool,
) -> Result<(), String> {
    if plugin.name == "*" {
        for name in ALL {
            switch(
                profile,
                point,
                &Named {
                    name: name.to_owned(),
                    weight: 0,
                },
                is_on,
            )?;
        }
        return Ok(());
    }
    let (filter, score) =
        parts(&plugin.name).ok_or_else(|| format!("plugin {:?} does not exist", plugin.name))?;
    if plugin.name == "DefaultPreemption" && ["multiPoint", "postFilter"].contains(&point) {
        profile.preempts = is_on;
    }
    if let Some(filter) = filter.filter(|_| ["multiPoint", "filter"].contains(&point)) {
        match is_on {
            true => profile.without.remove(&filter),
            false => profile.without.insert(filter),
        };
    }
    if let Some(score) = score.filter(|_| ["multiPoint", "score"].contains(&point)) {
        let mut usual = Profile::usual().weights;
        *score(&mut profile.weights) = match (is_on, plugin.weight) {
            (false, _) => 0,
            (true, 0) => *score(&mut usual),
            (true, weight) => weight,
        };
    }
    Ok(())
}
