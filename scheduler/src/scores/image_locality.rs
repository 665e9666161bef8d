//! Nodes that have the pod's images.

use super::MAX;
use crate::cluster::{ClusterState, NodeInfo, PodInfo};

const MEGABYTE: i64 = 1024 * 1024;
/// A node with fewer bytes of the pod's images than this scores 0.
const MIN_IMAGE_BYTES: i64 = 23 * MEGABYTE;
/// A node with this many image bytes for each container gets the full score.
const MAX_IMAGE_BYTES_PER_CONTAINER: i64 = 1000 * MEGABYTE;

/// Scores each node from 0 to 100 by the size of the pod's images that it already has.
pub(super) fn scores(cluster: &ClusterState, pod: &PodInfo, nodes: &[&NodeInfo]) -> Vec<i64> {
    let spec = pod.spec();
    let mut sums = vec![0; nodes.len()];
    let mut containers = 0;
    for container in spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten())
    {
        containers += 1;
        let image = normalized(container.image.as_deref().unwrap_or_default());
        // An image counts by the share of nodes that have it, so that a rare image does not draw
        // all its pods to one node.
        let share = cluster.nodes_with_image(&image) as f64 / cluster.node_count().max(1) as f64;
        for (sum, node) in sums.iter_mut().zip(nodes).take_while(|_| share > 0.0) {
            *sum += node
                .images
                .get(&image)
                .map_or(0, |size| (*size as f64 * share) as i64);
        }
    }
    let most = MAX_IMAGE_BYTES_PER_CONTAINER * i64::max(containers, 1);
    sums.into_iter()
        .map(|sum: i64| {
            MAX * (sum.clamp(MIN_IMAGE_BYTES, most) - MIN_IMAGE_BYTES) / (most - MIN_IMAGE_BYTES)
        })
        .collect()
}

/// Appends `:latest` to an image name that has no tag or digest.
pub(crate) fn normalized(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or_default();
    if last.contains(':') || last.contains('@') {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
}
