//! Filters: whether a pod can run on a node, and why not, in upstream's plugins and words.

pub(crate) mod devices;
mod fit;
mod node_affinity;
mod node_name;
mod node_ports;
mod node_unschedulable;
mod pod_affinity;
mod rejection;
mod taints;
mod topology_spread;
mod trial;
mod volume_limits;
mod volume_restrictions;
pub mod volumes;

pub use crate::plugin::Plugin;
pub use node_affinity::matches_term;
pub use rejection::Rejection;
pub(crate) use rejection::{SharedRejection, Verdict};
pub use taints::tolerates;
pub(crate) use trial::Trial;
pub use volume_limits::filter as attachable;
pub use volume_restrictions::rivals;

use std::borrow::Cow;
use std::collections::BTreeSet;

use keelson_client::ObjectKey;

use crate::cluster::{ClusterState, NodeInfo, PodChange, PodInfo};
use rejection::refuse;

/// What is computed once for a pod before nodes are evaluated.
pub struct Prepared {
    local: Vec<Local>,
    rivals: BTreeSet<ObjectKey>,
    volumes: Result<volumes::Prepared, Rejection>,
    spread: topology_spread::Prepared,
    affinity: pod_affinity::Prepared,
    devices: devices::Prepared,
}

impl Prepared {
    /// What the pod lacks wherever it is.
    pub fn obstacle(&self) -> Option<&Rejection> {
        self.volumes.as_ref().err().or(self.devices.as_ref().err())
    }

    /// Counts a pod of the node by so many more, where other pods are counted.
    pub fn shift(&mut self, cluster: &ClusterState, other: &PodInfo, node: &NodeInfo, by: i64) {
        self.spread.shift(cluster, other, node, by);
        self.affinity.shift(cluster, other, node, by);
    }
}

/// The filters that count other pods.
pub(crate) fn by_other_pods(prepared: &Prepared, pod: &PodInfo, node: &NodeInfo) -> Verdict {
    let is_used = |plugin| pod.profile().uses(plugin);
    if !pod.spread.is_empty() && is_used(Plugin::PodTopologySpread) {
        topology_spread::filter(&prepared.spread, node)?;
    }
    if is_used(Plugin::InterPodAffinity) {
        pod_affinity::filter(&prepared.affinity, node)?;
    }
    Ok(())
}

/// Looks at the whole cluster, if the pod or a pod in it asks for that.
pub fn prepare(cluster: &ClusterState, pod: &PodInfo) -> Prepared {
    Prepared {
        local: local_filters(pod).collect(),
        rivals: rivals(cluster, pod),
        volumes: volumes::prepare(cluster, pod),
        spread: topology_spread::prepare(cluster, pod),
        affinity: pod_affinity::prepare(cluster, pod),
        devices: devices::prepare(cluster, pod),
    }
}

/// The first plugin that rejects the node, leaving volumes and nominated pods aside.
pub fn filter(prepared: &Prepared, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
    local(pod, node)?;
    by_other_pods(prepared, pod, node).map_err(Cow::into_owned)
}

/// The first of all plugins that rejects the node.
pub(crate) fn evaluate(cluster: &ClusterState, prepared: &Prepared, pod: &PodInfo, node: &NodeInfo) -> Verdict {
    among_nominated(prepared.local.iter().copied(), pod, node)?;
    if !pod.claims.is_empty() {
        storage(cluster, prepared, pod, node).map_err(Cow::Owned)?;
    }
    by_other_pods(prepared, pod, node)?;
    claimed_devices(cluster, prepared, node)
}

pub(crate) fn claimed_devices(cluster: &ClusterState, prepared: &Prepared, node: &NodeInfo) -> Verdict {
    devices::filter(&prepared.devices, cluster, node).map_err(Cow::Owned)
}

fn storage(cluster: &ClusterState, prepared: &Prepared, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
    let claims = prepared.volumes.as_ref().map_err(Rejection::clone)?;
    if pod.profile().uses(Plugin::VolumeRestrictions) {
        volume_restrictions::filter(&prepared.rivals)?;
    }
    attachable(&cluster.storage, pod, node)?;
    if pod.profile().uses(Plugin::VolumeBinding) {
        volumes::filter(claims, cluster, node)?;
    }
    Ok(())
}

type Local = fn(&PodInfo, &NodeInfo) -> Verdict;
type Concerns = fn(&PodInfo) -> bool;

/// The filters that look at the node alone, each with the pods that it may reject.
const LOCAL: [(Plugin, Concerns, Local); 7] = [
    (Plugin::NodeUnschedulable, |_| true, node_unschedulable::filter),
    (Plugin::NodeName, |pod| pod.node_name().is_some(), node_name::filter),
    (Plugin::TaintToleration, |_| true, taints::filter),
    (Plugin::NodeAffinity, |pod| node_affinity::added(pod).is_some(), node_affinity::filter_by_added),
    (Plugin::NodeAffinity, |pod| !pod.node_selector.is_empty() || pod.node_affinity().is_some(), node_affinity::filter),
    (Plugin::NodePorts, |pod| !pod.host_ports.is_empty(), node_ports::filter),
    (Plugin::NodeResourcesFit, |_| true, fit::filter),
];

fn local_filters(pod: &PodInfo) -> impl Iterator<Item = Local> {
    LOCAL
        .iter()
        .filter(|(plugin, concerns, _)| concerns(pod) && pod.profile().uses(*plugin))
        .map(|(.., filter)| *filter)
}

/// The first of the filters that look at the node alone to reject it.
pub fn local(pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
    local_filters(pod).try_for_each(|filter| filter(pod, node)).map_err(Cow::into_owned)
}

/// Whether these filters let the pod pass, also beside the pods for which room is kept on the node.
pub(crate) fn has_room(pod: &PodInfo, node: &NodeInfo) -> bool {
    among_nominated(local_filters(pod), pod, node).is_ok()
}

fn among_nominated(mut filters: impl Iterator<Item = Local>, pod: &PodInfo, node: &NodeInfo) -> Verdict {
    match filters.try_for_each(|filter| filter(pod, node)) {
        verdict if node.nominated_before(pod).next().is_none() => verdict,
        Err(rejection) if rejection.plugin < Plugin::NodePorts => Err(rejection),
        _ => Trial::new(pod, node).has_room(),
    }
}

/// The filters that look at the pod's claims, as if these pods had left.
pub fn claims(
    cluster: &ClusterState,
    pod: &PodInfo,
    node: &NodeInfo,
    has_left: impl Fn(&ObjectKey) -> bool,
) -> Result<(), Rejection> {
    if pod.claims.is_empty() {
        return Ok(());
    }
    let rivals = rivals(cluster, pod).into_iter().filter(|rival| !has_left(rival)).collect();
    volume_restrictions::filter(&rivals)?;
    volumes::filter(&volumes::prepare(cluster, pod)?, cluster, node)
}

/// Whether a plugin's verdict on one node depends on pods and nodes elsewhere.
pub fn looks_elsewhere(plugin: Plugin) -> bool {
    matches!(
        plugin,
        Plugin::VolumeRestrictions | Plugin::VolumeBinding | Plugin::PodTopologySpread | Plugin::InterPodAffinity
    )
}

/// Whether a change of another pod can turn the plugin's verdict on `pod` from no to yes on some node.
pub fn may_turn(plugin: Plugin, cluster: &ClusterState, pod: &PodInfo, change: &PodChange) -> bool {
    match plugin {
        Plugin::PodTopologySpread => topology_spread::may_turn(pod, change),
        Plugin::InterPodAffinity => pod_affinity::may_turn(cluster, pod, change),
        Plugin::VolumeRestrictions => volume_restrictions::may_turn(pod, change),
        // These look at what is free on one node, not at who is there.
        _ => false,
    }
}

#[cfg(test)]
mod tests;
