//! Upstream's DynamicResources: the node must reach the devices that the pod's ResourceClaims have,
//! and have devices for the others.

use super::{Plugin, Rejection};
use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::devices::Demand;

/// The devices that the pod needs (`None` if it claims none), or the reason why no node can provide
/// them.
pub(super) type Prepared = Result<Option<Demand>, Rejection>;

/// Builds a rejection that preemption cannot resolve. As upstream, no pod is preempted for its
/// devices.
fn reject(why: String) -> Rejection {
    Rejection::new(Plugin::DynamicResources, why, false)
}

/// Resolves the pod's ResourceClaims, once for all nodes.
pub(super) fn prepare(cluster: &ClusterState, pod: &PodInfo) -> Prepared {
    Demand::of(cluster, pod).map_err(reject)
}

/// Rejects a node that cannot provide the devices of the pod's ResourceClaims.
pub(super) fn filter(
    prepared: &Prepared,
    cluster: &ClusterState,
    node: &NodeInfo,
) -> Result<(), Rejection> {
    match prepared {
        Ok(None) => Ok(()),
        Ok(Some(demand)) => demand.check(cluster, node).map_err(reject),
        Err(obstacle) => Err(obstacle.clone()),
    }
}
