//! The first pod of a ReadWriteMany claim prefers a node with NFS, because a volume on another
//! would serve only that node for good.

use keelson_client::local_volumes::{can_share, wants_sharing};
use keelson_client::storage::{class_of_claim, is_bound};
use keelson_volumes::storage::{directories, sized};

use crate::cluster::{ClusterState, NodeInfo, PodInfo};

/// Returns true if the pod's node decides whether a built-in provisioner makes a shared volume.
pub fn applies(cluster: &ClusterState, pod: &PodInfo) -> bool {
    let claims = pod
        .claims
        .iter()
        .filter_map(|(key, _)| cluster.storage.claim(key));
    let new = claims.filter(|claim| wants_sharing(claim) && !is_bound(claim));
    new.filter_map(|claim| cluster.storage.class(class_of_claim(claim)?))
        .any(|class| {
            matches!(
                class.provisioner.as_str(),
                directories::PROVISIONER | sized::PROVISIONER
            )
        })
}

pub fn score(node: &NodeInfo) -> i64 {
    if node.node.as_deref().is_some_and(can_share) {
        super::MAX
    } else {
        0
    }
}
