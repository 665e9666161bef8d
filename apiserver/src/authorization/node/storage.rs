//! What an agent needs for volumes of CSI drivers.

use serde_json::Value;

use super::{Attributes, NodeAuthorizer, Use, Verdict};
use crate::fields::Fields;

/// The Secrets of a volume that are for its node; the others are for the driver's controller.
const FOR_NODES: [&str; 3] = ["nodeStageSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

impl NodeAuthorizer {
    /// A pod uses a Secret itself, or through the volume of one of its claims.
    pub(super) fn judge_secret(&self, asked: &Attributes<'_>, node: &str) -> Verdict {
        let verdict = self.judge_read(asked, node, Use::Secret);
        let Some(kind) = self.volumes.as_ref().filter(|_| verdict.is_err() && asked.verb == "get") else {
            return verdict;
        };
        let is_asked =
            |secret: &Value| secret.text("name") == asked.name && secret.text("namespace") == asked.namespace;
        let opens = |volume: Value| {
            let claim = volume.at(&["spec", "claimRef"]);
            FOR_NODES.iter().any(|field| is_asked(volume.at(&["spec", "csi", field])))
                && self.related(asked, node, claim.text("namespace"), Use::Claim, claim.text("name")).is_ok()
        };
        let volumes = self.cache.snapshot(kind);
        let is_used = volumes.iter().any(|volume| volume.value().is_ok_and(opens));
        if is_used { Ok(()) } else { verdict }
    }

    pub(super) fn judge_claim_status(&self, asked: &Attributes<'_>, node: &str) -> Verdict {
        match asked.verb {
            "get" | "update" | "patch" => self.related(asked, node, asked.namespace, Use::Claim, asked.name),
            _ => Err("can only get/update/patch this type".to_owned()),
        }
    }
}

/// The name of a new one is for admission to judge.
pub(super) fn judge_csi_node(asked: &Attributes<'_>, node: &str) -> Verdict {
    match asked.verb == "create" || (asked.name == node && matches!(asked.verb, "update" | "patch" | "delete")) {
        true => Ok(()),
        false => Err("can only access CSINode with the same name as the requesting node".to_owned()),
    }
}
