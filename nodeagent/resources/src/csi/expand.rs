//! The node's part when a volume grows: the driver's resizer has made the disk larger, and says on
//! the claim that the file system is still to follow (KEP-1790).

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use keelson_client::{Patch, reference};
use keelson_formats::quantity::{Format, Quantity};
use keelson_process::BoxError;
use nodeagent_host::resources::quantity_value;
use serde_json::{Value, json};
use tonic::Code;

use super::driver::Driver;
use super::messages::{Ability, Expand, Number};
use super::publish::capability;
use super::{Csi, Wanted};
use crate::spec;

const PENDING: &str = "FileSystemResizePending";
const FAILED: &str = "NodeResizeError";

fn has_condition(claim: &PersistentVolumeClaim, kind: &str) -> bool {
    claim
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .any(|condition| condition.type_ == kind)
}

/// `bytes` is what its volume has.
fn waits_for_node(claim: &PersistentVolumeClaim, bytes: i64) -> bool {
    let Some(status) = &claim.status else {
        return false;
    };
    let has = status
        .capacity
        .as_ref()
        .and_then(|capacity| capacity.get("storage"))
        .map_or(0, quantity_value);
    let is_asked = match status
        .allocated_resource_statuses
        .as_ref()
        .and_then(|all| all.get("storage"))
    {
        Some(state) => state == "NodeResizePending" || state == "NodeResizeInProgress",
        // Older resizers say no more than this.
        None => has_condition(claim, PENDING),
    };
    is_asked && has < bytes
}

impl Wanted {
    /// `known`: the size that the volume has on this node.
    pub(super) fn has_grown(&self, known: i64) -> bool {
        self.claim
            .as_ref()
            .is_some_and(|claim| waits_for_node(claim, self.bytes))
            || self.has_grown_elsewhere(known)
    }

    /// The first of several nodes settles the claim, and the others have to follow all the same.
    fn has_grown_elsewhere(&self, known: i64) -> bool {
        (1..self.bytes).contains(&known)
            && self.access_modes.iter().any(|mode| mode == "ReadWriteMany")
    }
}

impl Csi {
    /// False if it has to be tried again. The pod keeps its volume either way.
    pub(super) async fn grow(&self, driver: &Driver, wanted: &Wanted, known: i64) -> bool {
        let Some(claim) = wanted
            .claim
            .as_ref()
            .filter(|_| wanted.has_grown(known) && !wanted.read_only)
        else {
            return true;
        };
        let outcome = self
            .expand(
                driver,
                wanted,
                claim.metadata.name.as_deref().unwrap_or_default(),
                known,
            )
            .await;
        let name = &wanted.record.name;
        for about in [reference(wanted.pod.as_ref()), reference(claim.as_ref())] {
            match &outcome {
                Ok(false) => {}
                Ok(true) => {
                    let message = format!(
                        "MountVolume.NodeExpandVolume succeeded for volume {name:?} {}",
                        self.node
                    );
                    self.recorder
                        .normal(&about, "FileSystemResizeSuccessful", message);
                }
                Err(why) => {
                    let message = format!(
                        "NodeExpandVolume.NodeExpandVolume failed for volume {name:?} : {why}"
                    );
                    self.recorder.warning(&about, "VolumeResizeFailed", message);
                }
            }
        }
        outcome.is_ok()
    }

    /// False if there was nothing to do after all.
    async fn expand(
        &self,
        driver: &Driver,
        wanted: &Wanted,
        name: &str,
        known: i64,
    ) -> Result<bool, BoxError> {
        let claims = self
            .client
            .namespaced::<PersistentVolumeClaim>(spec::namespace(&wanted.pod));
        // Another pod may have had its turn before.
        let mut claim = claims.get(name).await?;
        let is_first = waits_for_node(&claim, wanted.bytes);
        if is_first {
            claim = claims
                .patch_status(
                    name,
                    &patch(&claim, Some("NodeResizeInProgress"), json!({})),
                )
                .await?;
        } else if !wanted.has_grown_elsewhere(known) || !driver.can(Ability::Expand) {
            return Ok(false);
        }
        let request = Expand {
            volume_id: wanted.record.volume_handle.clone(),
            volume_path: driver.sees(&wanted.record.target(&self.root)),
            required_bytes: Number {
                value: wanted.bytes,
            },
            staging_path: self
                .staging_path(driver, &wanted.record)
                .unwrap_or_default(),
            capability: capability(driver, wanted),
            secrets: self
                .secrets(wanted.source.node_expand_secret_ref.as_ref())
                .await?,
        };
        let outcome = driver
            .tell("NodeExpandVolume", &request, &request.secrets)
            .await;
        let verdict = match &outcome {
            Ok(()) => {
                let over = [PENDING, FAILED, "Resizing", "ControllerResizeError"];
                let over = over.map(|kind| json!({"type": kind, "$patch": "delete"}));
                let size = Quantity::units(wanted.bytes, Format::BinarySi).to_string();
                Some(patch(
                    &claim,
                    None,
                    json!({"capacity": {"storage": size}, "conditions": over}),
                ))
            }
            Err(error) => {
                let is_hopeless = matches!(
                    error.code,
                    Code::InvalidArgument | Code::OutOfRange | Code::NotFound
                );
                let state = if is_hopeless {
                    "NodeResizeInfeasible"
                } else {
                    "NodeResizeInProgress"
                };
                let condition = json!({
                    "type": FAILED, "status": "True", "message": format!("failed to expand pvc with {error}"),
                    "lastTransitionTime": format!("{:.0}", Timestamp::now()),
                });
                // Said once: each change of the claim brings another attempt.
                let is_news = is_hopeless || !has_condition(&claim, FAILED);
                is_news.then(|| patch(&claim, Some(state), json!({"conditions": [condition]})))
            }
        };
        if let Some(verdict) = verdict.filter(|_| is_first) {
            claims.patch_status(name, &verdict).await?;
        }
        outcome?;
        Ok(true)
    }
}

fn patch(claim: &PersistentVolumeClaim, state: Option<&str>, mut status: Value) -> Patch {
    status["allocatedResourceStatuses"] = json!({"storage": state});
    Patch::Strategic(
        json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status}),
    )
}
