//! The container images that a node must already have, if a volume's pods are to start there. Pure.

use serde_json::Value;

use crate::cluster::NodeInfo;
use crate::scores::normalized;

/// The maximum number of images that a Node lists. A node with a full list may have any other image
/// too.
const MAX_LISTED: usize = 50;

/// Returns the images that the pod never pulls. With `is_stuck`, it also returns those whose pull
/// has failed.
pub fn unpullable(pod: &Value, is_stuck: bool) -> Vec<String> {
    let items = |part: &'static str, lists: [&'static str; 2]| {
        lists
            .into_iter()
            .filter_map(move |list| pod[part][list].as_array())
            .flatten()
    };
    let has_failed = |container: &Value| {
        let mut statuses = items("status", ["initContainerStatuses", "containerStatuses"]);
        statuses.any(|it| {
            it["name"] == container["name"]
                && it["state"]["waiting"]["reason"] == "ImagePullBackOff"
        })
    };
    let containers = items("spec", ["initContainers", "containers"]);
    let unpullable =
        containers.filter(|it| it["imagePullPolicy"] == "Never" || (is_stuck && has_failed(it)));
    unpullable
        .filter_map(|container| container["image"].as_str().map(normalized))
        .collect()
}

/// Returns true if the node is known not to have the image. Only the last part of the name is
/// compared, because a Node lists full names and a pod may leave out the registry.
pub fn lacks(node: &NodeInfo, image: &str) -> bool {
    let listed = node
        .node
        .as_ref()
        .and_then(|node| node.status.as_ref()?.images.as_ref())
        .map_or(0, Vec::len);
    let ending = image.rsplit(['/', '@']).next().unwrap_or(image);
    listed < MAX_LISTED
        && !node
            .images
            .keys()
            .any(|name| name.rsplit(['/', '@']).next() == Some(ending))
}
