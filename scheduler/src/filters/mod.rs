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

/// The filters' state for one pod, which is computed once before the nodes are evaluated
/// (upstream's PreFilter).
pub struct Prepared {
    local: Vec<LocalFilter>,
    rivals: BTreeSet<ObjectKey>,
    volumes: Result<volumes::Prepared, Rejection>,
    spread: topology_spread::Prepared,
    affinity: pod_affinity::Prepared,
    devices: devices::Prepared,
}

impl Prepared {
    /// Returns a volume or device problem that rules out every node, if the pod has one.
    pub fn obstacle(&self) -> Option<&Rejection> {
        self.volumes.as_ref().err().or(self.devices.as_ref().err())
    }

    /// Updates the spread and affinity counts as if `other` were added to `node` (`by` = 1) or
    /// removed from it (`by` = -1).
    pub fn shift(&mut self, cluster: &ClusterState, other: &PodInfo, node: &NodeInfo, by: i64) {
        self.spread.shift(cluster, other, node, by);
        self.affinity.shift(cluster, other, node, by);
    }
}

/// Runs the filters that count other pods: topology spread and inter-pod affinity.
pub(crate) fn filter_by_other_pods(prepared: &Prepared, pod: &PodInfo, node: &NodeInfo) -> Verdict {
    let is_used = |plugin| pod.profile().uses(plugin);
    if !pod.spread.is_empty() && is_used(Plugin::PodTopologySpread) {
        topology_spread::filter(&prepared.spread, node)?;
    }
    if is_used(Plugin::InterPodAffinity) {
        pod_affinity::filter(&prepared.affinity, node)?;
    }
    Ok(())
}

/// Computes the filters' state for a pod, once for all nodes. It looks across the cluster only
/// where a constraint needs that.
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

/// Runs the filters on a node, and returns the first rejection. Volumes, devices and nominated pods
/// are ignored.
pub fn filter(prepared: &Prepared, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
    local(pod, node)?;
    filter_by_other_pods(prepared, pod, node).map_err(Cow::into_owned)
}

/// Runs all filters on a node, and returns the first rejection.
pub(crate) fn evaluate(
    cluster: &ClusterState,
    prepared: &Prepared,
    pod: &PodInfo,
    node: &NodeInfo,
) -> Verdict {
    filter_with_nominated(prepared.local.iter().copied(), pod, node)?;
    if !pod.claims.is_empty() {
        storage(cluster, prepared, pod, node).map_err(Cow::Owned)?;
    }
    filter_by_other_pods(prepared, pod, node)?;
    claimed_devices(cluster, prepared, node)
}

/// Rejects a node that cannot provide the devices of the pod's ResourceClaims.
pub(crate) fn claimed_devices(
    cluster: &ClusterState,
    prepared: &Prepared,
    node: &NodeInfo,
) -> Verdict {
    devices::filter(&prepared.devices, cluster, node).map_err(Cow::Owned)
}

/// Runs the volume filters: ReadWriteOncePod conflicts, the node's attach limits, and volume
/// binding.
fn storage(
    cluster: &ClusterState,
    prepared: &Prepared,
    pod: &PodInfo,
    node: &NodeInfo,
) -> Result<(), Rejection> {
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

/// A filter that needs only the pod and one node.
type LocalFilter = fn(&PodInfo, &NodeInfo) -> Verdict;
/// Returns true if a filter can reject this pod at all.
type AppliesTo = fn(&PodInfo) -> bool;

/// The filters that need only the node, in order, each with its plugin and a test for the pods that
/// it applies to.
const LOCAL_FILTERS: [(Plugin, AppliesTo, LocalFilter); 7] = [
    (
        Plugin::NodeUnschedulable,
        |_| true,
        node_unschedulable::filter,
    ),
    (
        Plugin::NodeName,
        |pod| pod.node_name().is_some(),
        node_name::filter,
    ),
    (Plugin::TaintToleration, |_| true, taints::filter),
    (
        Plugin::NodeAffinity,
        |pod| node_affinity::added(pod).is_some(),
        node_affinity::filter_by_added,
    ),
    (
        Plugin::NodeAffinity,
        |pod| !pod.node_selector.is_empty() || pod.node_affinity().is_some(),
        node_affinity::filter,
    ),
    (
        Plugin::NodePorts,
        |pod| !pod.host_ports.is_empty(),
        node_ports::filter,
    ),
    (Plugin::NodeResourcesFit, |_| true, fit::filter),
];

/// Returns the node-local filters that apply to the pod and are enabled in its profile.
fn local_filters(pod: &PodInfo) -> impl Iterator<Item = LocalFilter> {
    LOCAL_FILTERS
        .iter()
        .filter(|(plugin, applies_to, _)| applies_to(pod) && pod.profile().uses(*plugin))
        .map(|(.., filter)| *filter)
}

/// Runs the filters that need only the node, and returns the first rejection.
pub fn local(pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection> {
    local_filters(pod)
        .try_for_each(|filter| filter(pod, node))
        .map_err(Cow::into_owned)
}

/// Returns true if the pod passes the node-local filters, counting the pods that are nominated to
/// the node ahead of it.
pub(crate) fn has_room(pod: &PodInfo, node: &NodeInfo) -> bool {
    filter_with_nominated(local_filters(pod), pod, node).is_ok()
}

/// Runs node-local filters. Ports and resources are checked as if the pods nominated ahead of `pod`
/// were already on the node.
fn filter_with_nominated(
    mut filters: impl Iterator<Item = LocalFilter>,
    pod: &PodInfo,
    node: &NodeInfo,
) -> Verdict {
    match filters.try_for_each(|filter| filter(pod, node)) {
        verdict if node.nominated_before(pod).next().is_none() => verdict,
        Err(rejection) if rejection.plugin < Plugin::NodePorts => Err(rejection),
        _ => Trial::new(pod, node).has_room(),
    }
}

/// Runs the ReadWriteOncePod and volume binding filters, as if the pods for which `has_left` is
/// true were gone.
pub fn claims(
    cluster: &ClusterState,
    pod: &PodInfo,
    node: &NodeInfo,
    has_left: impl Fn(&ObjectKey) -> bool,
) -> Result<(), Rejection> {
    if pod.claims.is_empty() {
        return Ok(());
    }
    let rivals = rivals(cluster, pod)
        .into_iter()
        .filter(|rival| !has_left(rival))
        .collect();
    volume_restrictions::filter(&rivals)?;
    volumes::filter(&volumes::prepare(cluster, pod)?, cluster, node)
}

/// Whether a plugin's verdict on one node depends on pods and nodes elsewhere.
pub fn looks_elsewhere(plugin: Plugin) -> bool {
    matches!(
        plugin,
        Plugin::VolumeRestrictions
            | Plugin::VolumeBinding
            | Plugin::PodTopologySpread
            | Plugin::InterPodAffinity
    )
}

/// Returns true if a change of another pod may make `plugin` accept `pod` on a node where it had
/// rejected it.
pub fn may_turn(plugin: Plugin, cluster: &ClusterState, pod: &PodInfo, change: &PodChange) -> bool {
    match plugin {
        Plugin::PodTopologySpread => topology_spread::may_turn(pod, change),
        Plugin::InterPodAffinity => pod_affinity::may_turn(cluster, pod, change),
        Plugin::VolumeRestrictions => volume_restrictions::may_turn(pod, change),
        // The other plugins depend on one node's properties and free capacity, not on which pods
        // run there.
        _ => false,
    }
}

#[cfg(test)]
mod tests;
