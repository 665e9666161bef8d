//! What fast failover writes into pods and Nodes. The crate `keelson-fencing` has the protocol.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// With `true` on a pod, the pod runs only under its node's lease, and is replaced when that has
/// expired.
pub const REQUEST: &str = "keelson.dev/fast-failover";
/// The type of the pod's condition that says whether the request is in effect.
pub const CONDITION: &str = "keelson.dev/FastFailover";
/// On a node: its [`Fence`]. It is also the key of the NoSchedule taint that the node has
/// meanwhile.
pub const FENCE: &str = "keelson.dev/fenced";

/// Records that a node's lease has been revoked. The node's agent removes the fence when it has
/// removed the pods.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fence {
    /// The pods that ran under the lease, by UID and lease, with their addresses. Other nodes
    /// refuse their traffic.
    pub pods: BTreeMap<String, Vec<IpAddr>>,
    /// The lease has expired, so these pods have ended, unless the machine's clock stands still.
    pub stopped: bool,
    /// The machine's watchdog has reset it, so its kernel has nothing left to write to a disk.
    pub reset: bool,
}

impl Fence {
    /// Reads a node's annotations. One that cannot be parsed counts as absent.
    pub fn of(annotations: &Option<BTreeMap<String, String>>) -> Option<Fence> {
        serde_json::from_str(annotations.as_ref()?.get(FENCE)?).ok()
    }
}
