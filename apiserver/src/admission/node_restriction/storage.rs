//! What an agent may write for CSI drivers: its own CSINode, and how far a claim's expansion has come.

use serde_json::Value;

use crate::fields::{Fields, same};
use crate::pipeline::Attributes;

const OF_EXPANSION: [&str; 4] = ["allocatedResourceStatuses", "allocatedResources", "capacity", "conditions"];

pub(super) fn judge_csi_node(attributes: &Attributes<'_>, node: &str) -> Result<(), String> {
    match attributes.name == node || attributes.object.sub("metadata").text("name") == node {
        true => Ok(()),
        false => Err("can only access CSINode with the same name as the requesting node".to_owned()),
    }
}

pub(super) fn judge_claim(claim: &Value, old: Option<&Value>, node: &str) -> Result<(), String> {
    let old = old.unwrap_or(&Value::Null);
    let stays = |path: &[&str]| same(claim.at(path), old.at(path));
    let mut status = [claim, old].into_iter().filter_map(|claim| claim.sub("status").as_object()).flatten();
    let is_allowed = stays(&["spec"])
        && ["annotations", "finalizers", "labels", "ownerReferences"].iter().all(|field| stays(&["metadata", field]))
        && status.all(|(field, _)| OF_EXPANSION.contains(&field.as_str()) || stays(&["status", field]));
    match is_allowed {
        true => Ok(()),
        false => Err(format!(
            "node {node:?} is not allowed to update fields other than status.quantity and status.conditions"
        )),
    }
}
