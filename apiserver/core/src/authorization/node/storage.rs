//! What an agent needs for the volumes of its pods.

use keelson_objects::{meta, selector::label, storage::directories};
use serde_json::Value;

use super::{Attributes, NodeAuthorizer, Permission, Use, unrelated};
use crate::fields::Fields;

/// The Secrets of a volume that are for its node; the others are for the driver's controller.
const FOR_NODES: [&str; 3] = ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

impl NodeAuthorizer {
    /// A pod uses a Secret itself, or through the volume of one of its claims.
    pub(super) fn permit_secret(&self, asked: &Attributes<'_>, node: &str) -> Permission {
        let permission = self.permit_read(asked, node, Use::Secret);
        let Some(kind) = self.volumes.as_ref().filter(|_| permission.is_err() && asked.verb == "get") else {
            return permission;
        };
        let is_asked =
            |secret: &Value| secret.text("name") == asked.name && secret.text("namespace") == asked.namespace;
        let opens = |volume: Value| {
            FOR_NODES.iter().any(|field| is_asked(volume.at(&["spec", "csi", field])))
                && self.is_claimed_on(asked, node, &volume)
        };
        let volumes = self.cache.snapshot(kind);
        let is_used = volumes.iter().any(|volume| volume.value().is_ok_and(opens));
        if is_used { Ok(()) } else { permission }
    }

    pub(super) fn permit_claim_status(&self, asked: &Attributes<'_>, node: &str) -> Permission {
        match asked.verb {
            "get" | "update" | "patch" => self.related(asked, node, asked.namespace, Use::Claim, asked.name),
            _ => Err("can only get/update/patch this type".to_owned()),
        }
    }

    /// An agent gets the volumes of its pods. It also watches those that are directories on its own disk, and patches them when
    /// the directory is gone; NodeRestriction limits that patch.
    pub(super) fn permit_volume(&self, asked: &Attributes<'_>, label_selector: &str, node: &str) -> Permission {
        if !asked.subresource.is_empty() {
            return Err("cannot get subresource".to_owned());
        }
        let volume = self.volumes.as_ref().and_then(|kind| self.cache.get(kind, "", asked.name));
        let volume = volume.and_then(|volume| volume.value().ok()).unwrap_or_default();
        let is_own_directory = meta::label(&volume, directories::NODE) == Some(node);
        match asked.verb {
            "get" | "patch" if is_own_directory => Ok(()),
            "get" if self.is_claimed_on(asked, node, &volume) => Ok(()),
            "get" => Err(unrelated(node)),
            "list" | "watch" if selects_directories_of(label_selector, node) => Ok(()),
            "list" | "watch" => Err(format!("can only list/watch volumes with the label {}={node}", directories::NODE)),
            _ => Err("can only patch volumes that are directories of the node".to_owned()),
        }
    }

    fn is_claimed_on(&self, asked: &Attributes<'_>, node: &str, volume: &Value) -> bool {
        let claim = volume.at(&["spec", "claimRef"]);
        self.related(asked, node, claim.text("namespace"), Use::Claim, claim.text("name")).is_ok()
    }

    /// An agent polls for an attachment before it exists, and is to get 404 until then.
    pub(super) fn permit_attachment(&self, asked: &Attributes<'_>, node: &str) -> Permission {
        if asked.verb != "get" || !asked.subresource.is_empty() {
            return Err("can only get individual resources of this type".to_owned());
        }
        let attachment = self.attachments.as_ref().and_then(|kind| self.cache.get(kind, "", asked.name));
        let is_own = |attachment: Value| attachment.sub("spec").text("nodeName") == node;
        if attachment.is_none_or(|entry| entry.value().is_ok_and(is_own)) { Ok(()) } else { Err(unrelated(node)) }
    }
}

fn selects_directories_of(label_selector: &str, node: &str) -> bool {
    use label::Operator::{DoubleEquals, Equals, In};
    let is_own = |requirement: &label::Requirement| {
        requirement.key() == directories::NODE
            && matches!(requirement.operator(), Equals | DoubleEquals | In)
            && requirement.values() == [node]
    };
    label::parse(label_selector).is_ok_and(|selector| selector.requirements().iter().any(is_own))
}

/// The name of a new CSINode is in the body, so NodeRestriction checks it.
pub(super) fn permit_csi_node(asked: &Attributes<'_>, node: &str) -> Permission {
    if !matches!(asked.verb, "get" | "create" | "update" | "patch" | "delete") {
        return Err("can only get, create, update, patch, or delete a CSINode".to_owned());
    }
    if !asked.subresource.is_empty() {
        return Err("cannot authorize CSINode subresources".to_owned());
    }
    if asked.verb != "create" && asked.name != node {
        return Err("can only access CSINode with the same name as the requesting node".to_owned());
    }
    Ok(())
}
