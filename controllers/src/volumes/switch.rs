//! The one write that points a local volume to another node, after a move or a failover.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::local_volumes::{affinity_on, annotation_patch, image_mode, path_on, state_of};
use keelson_volumes::moves::{self, ARRIVAL, Arrival};
use keelson_volumes::standby::{FAILOVER, PAIR, PROTECTION, REPORT, SUPERSEDED, UNPLACED};
use keelson_volumes::storage::directories::{CREATE, NODE};
use serde_json::{Value, json};

use crate::objects::meta;

/// Returns a conditional merge patch, or `None` if the node keeps no volumes.
pub fn patch(volume: &PersistentVolume, to: &Node, arrival: Arrival) -> Option<Value> {
    let path = path_on(to, meta::name(&volume.metadata), image_mode(volume))?;
    let after = state_of(volume).switched(meta::name(&to.metadata), arrival);
    let mut annotations = moves::ended(None);
    annotations[ARRIVAL] = json!(after.moves.arrival);
    annotations[CREATE] = "false".into();
    annotations[PAIR] = json!(after.pair);
    annotations[REPORT] = json!(after.report);
    annotations[UNPLACED] = json!(after.unplaced);
    annotations[keelson_volumes::sharing::SERVER] = Value::Null;
    annotations[PROTECTION] = Value::Null;
    if after.image.operation.is_some() {
        annotations[keelson_volumes::image::REPORT] = json!(after.image.report);
    }
    annotations[FAILOVER] = json!(after.failover);
    annotations[SUPERSEDED] = json!(after.superseded);
    let mut patch = annotation_patch(volume.metadata.resource_version.as_deref(), annotations);
    patch["metadata"]["labels"] =
        json!({NODE: after.node, keelson_volumes::standby::NODE: after.standby()});
    patch["spec"] =
        json!({"local": {"path": path}, "nodeAffinity": affinity_on(to, after.is_shared())});
    Some(patch)
}
