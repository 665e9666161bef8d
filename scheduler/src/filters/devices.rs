//! Upstream's DynamicResources: the node must reach the devices that the pod's ResourceClaims have, and have devices for the others.

use super::{Plugin, Rejection};
use crate::cluster::{ClusterState, NodeInfo, PodInfo};
use crate::devices::Demand;

/// [`Plugin`] is exhaustive. Like a lack of other resources, a lack of devices may end when a node changes.
pub(crate) const PLUGIN: Plugin = Plugin::NodeResourcesFit;

pub(super) type Prepared = Result<Option<Demand>, Rejection>;

/// As upstream, no pod is preempted for its devices.
fn reject(why: String) -> Rejection {
    Rejection::new(PLUGIN, why, false)
}

pub(super) fn prepare(cluster: &ClusterState, pod: &PodInfo) -> Prepared {
    Demand::of(cluster, pod).map_err(reject)
}

pub(super) fn filter(prepared: &Prepared, cluster: &ClusterState, node: &NodeInfo) -> Result<(), Rejection> {
    match prepared {
        Ok(None) => Ok(()),
        Ok(Some(demand)) => demand.check(cluster, node).map_err(reject),
        Err(obstacle) => Err(obstacle.clone()),
    }
}
