//! What the authorizer and the admission plugins have to know of a pod, as its own kind does.

pub mod qos;
pub mod references;
pub mod tolerations;

use serde_json::Value;

use crate::fields::Fields;

pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// A mirror pod stands for a static pod, which is changed in its file on the node.
pub fn is_mirror(pod: &Value) -> bool {
    pod.sub("metadata").sub("annotations").present(MIRROR)
}
