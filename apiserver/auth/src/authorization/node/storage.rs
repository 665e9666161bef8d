//! What an agent needs for the volumes of its pods.

use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_objects::selector::label;
use keelson_volumes::Volume;
use keelson_volumes::storage::directories;
use serde_json::Value;

use super::{Attributes, NodeAuthorizer, Permission, Use, no_relationship_message};

/// The fields of a CSI volume that name Secrets for its node. Its other Secrets are for the
/// driver's controller.
const NODE_SECRET_FIELDS: [&str; 3] = [
    "nodeStageSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
];

impl NodeAuthorizer {
    /// Allows a node to read a Secret that one of its pods uses, directly or through the CSI volume
    /// of a claim.
    pub(super) fn permit_secret(&self, request: &Attributes<'_>, node: &str) -> Permission {
        let permission = self.permit_read(request, node, Use::Secret);
        let Some(kind) = self
            .volumes
            .as_ref()
            .filter(|_| permission.is_err() && request.verb == "get")
        else {
            return permission;
        };
        let is_requested = |secret: &Value| {
            secret.text("name") == request.name && secret.text("namespace") == request.namespace
        };
        let grants_access = |volume: Value| {
            NODE_SECRET_FIELDS
                .iter()
                .any(|field| is_requested(volume.at(&["spec", "csi", field])))
                && self.is_claimed_on(request, node, &volume)
        };
        let volumes = self.cache.snapshot(kind);
        let is_used = volumes
            .iter()
            .any(|volume| volume.value().is_ok_and(grants_access));
        if is_used { Ok(()) } else { permission }
    }

    /// Allows a node to get and update the status of a PersistentVolumeClaim that one of its pods
    /// uses.
    pub(super) fn permit_claim_status(&self, request: &Attributes<'_>, node: &str) -> Permission {
        match request.verb {
            "get" | "update" | "patch" => {
                self.permit_if_used(request, node, request.namespace, Use::Claim, request.name)
            }
            _ => Err("can only get/update/patch this type".to_owned()),
        }
    }

    /// Allows a node to get the PersistentVolumes of its pods, those that move to it, and those
    /// that have given up its standby. It may also list, watch and patch the volumes that are
    /// directories on its own disk, or whose standby it is. NodeRestriction limits that patch.
    pub(super) fn permit_volume(
        &self,
        request: &Attributes<'_>,
        label_selector: &str,
        node: &str,
    ) -> Permission {
        if !request.subresource.is_empty() {
            return Err("cannot get subresource".to_owned());
        }
        let volume = self
            .volumes
            .as_ref()
            .and_then(|kind| self.cache.get(kind, "", request.name));
        let volume = volume
            .and_then(|volume| volume.value().ok())
            .unwrap_or_default();
        let labels = [directories::NODE, keelson_volumes::standby::NODE];
        match request.verb {
            "get" | "patch"
                if labels
                    .iter()
                    .any(|key| meta::label(&volume, key) == Some(node)) =>
            {
                Ok(())
            }
            "get" if self.is_claimed_on(request, node, &volume) => Ok(()),
            "get"
                if Volume::of_value(&volume)
                    .moves
                    .current
                    .is_some_and(|current| current.to == node) =>
            {
                Ok(())
            }
            "get"
                if Volume::of_value(&volume)
                    .given_up
                    .is_some_and(|given_up| given_up.node == node) =>
            {
                Ok(())
            }
            "get" => Err(no_relationship_message(node)),
            "list" | "watch"
                if labels
                    .iter()
                    .any(|key| selects_storage_of(label_selector, key, node)) =>
            {
                Ok(())
            }
            "list" | "watch" => Err(format!(
                "can only list/watch volumes with the label {}={node}",
                directories::NODE
            )),
            _ => Err("can only patch volumes that are directories of the node".to_owned()),
        }
    }

    /// Allows a node to read and patch the VolumeSnapshotContents on its own disk. NodeRestriction
    /// limits the patch.
    pub(super) fn permit_snapshot_content(
        &self,
        request: &Attributes<'_>,
        label_selector: &str,
        node: &str,
    ) -> Permission {
        match (request.verb, request.subresource) {
            ("list" | "watch", "")
                if selects_storage_of(label_selector, directories::NODE, node) =>
            {
                Ok(())
            }
            ("get" | "patch", "" | "status") => {
                let content = self
                    .cache
                    .get_custom(request.group, request.resource, request.name);
                let is_own =
                    |content: Value| meta::label(&content, directories::NODE) == Some(node);
                // The agent must get 404 for a content that is gone.
                match content.is_none_or(|entry| entry.value().is_ok_and(is_own)) {
                    true => Ok(()),
                    false => Err(no_relationship_message(node)),
                }
            }
            _ => Err(format!(
                "can only read and patch contents with the label {}={node}",
                directories::NODE
            )),
        }
    }

    /// Returns true if a pod on `node` uses the claim that the volume is bound to.
    fn is_claimed_on(&self, request: &Attributes<'_>, node: &str, volume: &Value) -> bool {
        let claim = volume.at(&["spec", "claimRef"]);
        self.permit_if_used(
            request,
            node,
            claim.text("namespace"),
            Use::Claim,
            claim.text("name"),
        )
        .is_ok()
    }

    /// Allows a node to get its own VolumeAttachments, and ones that do not exist: an agent polls
    /// for its attachment, and must get 404 until it is created.
    pub(super) fn permit_attachment(&self, request: &Attributes<'_>, node: &str) -> Permission {
        if request.verb != "get" || !request.subresource.is_empty() {
            return Err("can only get individual resources of this type".to_owned());
        }
        let attachment = self
            .attachments
            .as_ref()
            .and_then(|kind| self.cache.get(kind, "", request.name));
        let is_own = |attachment: Value| attachment.sub("spec").text("nodeName") == node;
        if attachment.is_none_or(|entry| entry.value().is_ok_and(is_own)) {
            Ok(())
        } else {
            Err(no_relationship_message(node))
        }
    }
}

/// Returns true if the label selector matches only the local volumes or snapshots whose label `key`
/// names `node`.
fn selects_storage_of(label_selector: &str, key: &str, node: &str) -> bool {
    use label::Operator::{DoubleEquals, Equals, In};
    let is_own = |requirement: &label::Requirement| {
        requirement.key() == key
            && matches!(requirement.operator(), Equals | DoubleEquals | In)
            && requirement.values() == [node]
    };
    label::parse(label_selector).is_ok_and(|selector| selector.requirements().iter().any(is_own))
}

/// Allows a node to manage its own CSINode. The name of a new one is in the body, so
/// NodeRestriction checks it.
pub(super) fn permit_csi_node(request: &Attributes<'_>, node: &str) -> Permission {
    if !matches!(
        request.verb,
        "get" | "create" | "update" | "patch" | "delete"
    ) {
        return Err("can only get, create, update, patch, or delete a CSINode".to_owned());
    }
    if !request.subresource.is_empty() {
        return Err("cannot authorize CSINode subresources".to_owned());
    }
    if request.verb != "create" && request.name != node {
        return Err("can only access CSINode with the same name as the requesting node".to_owned());
    }
    Ok(())
}
