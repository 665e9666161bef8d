//! When a volume may leave a node, and what attachments are called: pure.

use std::time::Duration;

use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, Node, PersistentVolume};
use k8s_openapi::api::storage::v1::VolumeAttachment;
use keelson_objects::fencing::Fence;
use sha2::{Digest, Sha256};

use crate::objects::storage::CSI_PLUGIN;
use crate::objects::{meta, nodes};

/// How long a node that is not ready, or was deleted, may keep a volume that no pod wants there.
pub const TIMEOUT: Duration = Duration::from_secs(6 * 60);

pub fn source(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref()
}

/// Agents find an attachment by this.
pub fn name(driver: &str, handle: &str, node: &str) -> String {
    format!(
        "csi-{}",
        hex::encode(Sha256::digest([handle, driver, node].concat()))
    )
}

/// Whether the attachment is of this disk. Its name tells that even when its PersistentVolume is
/// gone.
pub fn is_of(attachment: &VolumeAttachment, disk: &str) -> bool {
    disk.strip_prefix(CSI_PLUGIN)
        .and_then(|disk| disk.split_once('^'))
        .is_some_and(|(driver, handle)| {
            name(driver, handle, &attachment.spec.node_name) == meta::name(&attachment.metadata)
        })
}

/// Others may make attachments, too, and remove them themselves.
pub fn is_ours(attachment: &VolumeAttachment) -> bool {
    meta::name(&attachment.metadata)
        .strip_prefix("csi-")
        .is_some_and(|hash| hash.len() == 64)
}

pub fn is_attached(attachment: &VolumeAttachment) -> bool {
    attachment.metadata.deletion_timestamp.is_none()
        && attachment
            .status
            .as_ref()
            .is_some_and(|status| status.attached)
}

pub fn is_for_one_node(volume: &PersistentVolume) -> bool {
    !volume
        .spec
        .iter()
        .flat_map(|spec| spec.access_modes.iter().flatten())
        .any(|mode| mode.ends_with("Many"))
}

/// Whether a node may have a disk mounted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    Free,
    InUse,
    /// The node has stopped reporting, or its Node was deleted, and its machine may still run.
    Unknown,
}

impl Usage {
    pub fn of(attachment: &VolumeAttachment, node: Option<&Node>) -> Usage {
        let Some(node) = node else {
            return Usage::Unknown;
        };
        let mut in_use = node
            .status
            .iter()
            .flat_map(|status| status.volumes_in_use.iter().flatten());
        let was_reset = Fence::of(&node.metadata.annotations).is_some_and(|fence| fence.reset);
        if nodes::is_out_of_service(node)
            || was_reset
            || !in_use.any(|disk| is_of(attachment, disk))
        {
            return Usage::Free;
        }
        if nodes::is_ready(node) {
            Usage::InUse
        } else {
            Usage::Unknown
        }
    }

    /// Whether an attachment may go that no pod has wanted for the time `unwanted`.
    pub fn allows_detach(self, unwanted: Duration) -> bool {
        match self {
            Usage::Free => true,
            Usage::InUse => false,
            Usage::Unknown => unwanted >= TIMEOUT,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_in_use_is_taken_only_from_a_node_that_is_lost() {
        let mut attachment = VolumeAttachment::default();
        (attachment.metadata.name, attachment.spec.node_name) =
            (Some(name("d", "a^b", "n")), "n".to_owned());
        assert_eq!(Usage::of(&attachment, None), Usage::Unknown);
        for (used, ready, taint, unwanted, may) in [
            ("other", "True", "none", Duration::ZERO, true),
            ("a^b", "True", "none", TIMEOUT, false),
            ("a^b", "Unknown", "none", TIMEOUT / 2, false),
            ("a^b", "Unknown", "none", TIMEOUT, true),
            (
                "a^b",
                "Unknown",
                nodes::OUT_OF_SERVICE,
                Duration::ZERO,
                true,
            ),
        ] {
            let node = json!({
                "metadata": {"name": "n"},
                "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
                "status": {"volumesInUse": [format!("{CSI_PLUGIN}d^{used}")], "conditions": [{"type": "Ready", "status": ready}]},
            });
            let node: Node = serde_json::from_value(node).expect("a node");
            assert_eq!(
                Usage::of(&attachment, Some(&node)).allows_detach(unwanted),
                may,
                "{used} {ready} {taint}"
            );
        }
        for (reset, usage) in [(false, Usage::Unknown), (true, Usage::Free)] {
            let fence = json!(Fence {
                stopped: true,
                reset,
                ..Fence::default()
            })
            .to_string();
            let node = json!({
                "metadata": {"name": "n", "annotations": {keelson_objects::fencing::FENCE: fence}},
                "status": {"volumesInUse": [format!("{CSI_PLUGIN}d^a^b")]},
            });
            assert_eq!(
                Usage::of(
                    &attachment,
                    Some(&serde_json::from_value(node).expect("a node"))
                ),
                usage
            );
        }
    }
}
