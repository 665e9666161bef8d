//! When a volume may leave a node, and what attachments are called: pure.

use std::time::Duration;

use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, Node, PersistentVolume};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use sha2::{Digest, Sha256};

use crate::objects::{meta, nodes};

const PLUGIN: &str = "kubernetes.io/csi/";
/// How long a node that is not ready may keep a volume that no pod wants there.
pub const TIMEOUT: Duration = Duration::from_secs(6 * 60);

pub fn source(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref()
}

/// Agents find an attachment by this.
pub fn name(driver: &str, handle: &str, node: &str) -> String {
    format!("csi-{:x}", Sha256::digest([handle, driver, node].concat()))
}

/// As a node's status lists it.
pub fn unique_name(source: &CSIPersistentVolumeSource) -> String {
    format!("{PLUGIN}{}^{}", source.driver, source.volume_handle)
}

/// Others may make attachments, too, and remove them themselves.
pub fn is_ours(attachment: &VolumeAttachment) -> bool {
    meta::name(&attachment.metadata).strip_prefix("csi-").is_some_and(|hash| hash.len() == 64)
}

pub fn is_attached(attachment: &VolumeAttachment) -> bool {
    attachment.metadata.deletion_timestamp.is_none() && attachment.status.as_ref().is_some_and(|status| status.attached)
}

pub fn is_for_one_node(volume: &PersistentVolume) -> bool {
    !volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).any(|mode| mode.ends_with("Many"))
}

/// Whether an attachment may go that no pod has wanted for the time `unwanted`.
pub fn may_detach(attachment: &str, node: Option<&Node>, unwanted: Duration) -> bool {
    let Some(node) = node else { return true };
    let in_use = node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten());
    let is_in_use = in_use
        .filter_map(|unique| unique.strip_prefix(PLUGIN)?.split_once('^'))
        .any(|(driver, handle)| name(driver, handle, meta::name(&node.metadata)) == attachment);
    !is_in_use || nodes::is_out_of_service(node) || (!nodes::is_ready(node) && unwanted >= TIMEOUT)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_in_use_is_taken_only_from_a_node_that_is_lost() {
        for (used, ready, taint, unwanted, may) in [
            ("other", "True", "none", Duration::ZERO, true),
            ("a^b", "True", "none", TIMEOUT, false),
            ("a^b", "Unknown", "none", TIMEOUT / 2, false),
            ("a^b", "Unknown", "none", TIMEOUT, true),
            ("a^b", "Unknown", nodes::OUT_OF_SERVICE, Duration::ZERO, true),
        ] {
            let node = json!({
                "metadata": {"name": "n"},
                "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
                "status": {"volumesInUse": [format!("{PLUGIN}d^{used}")], "conditions": [{"type": "Ready", "status": ready}]},
            });
            let node: Node = serde_json::from_value(node).expect("a node");
            assert_eq!(may_detach(&name("d", "a^b", "n"), Some(&node), unwanted), may, "{used} {ready} {taint}");
        }
    }
}
