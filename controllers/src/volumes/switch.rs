//! The one write that points a local volume to another node, after a move or a failover.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::local_volumes::{affinity, image_mode, node_of, path_on};
use keelson_objects::storage::directories::{CREATE, NODE};
use keelson_objects::storage::moves::{self, ARRIVAL, Arrival};
use keelson_standby::{FAILOVER, PAIR, REPORT, SUPERSEDED, Volume};
use serde_json::{Value, json};

use crate::objects::meta;

pub fn state(volume: &PersistentVolume) -> Volume {
    let metadata = &volume.metadata;
    Volume::new(metadata.name.as_deref(), metadata.uid.as_deref(), node_of(volume), &metadata.annotations)
}

/// Returns a conditional merge patch, or `None` if the node keeps no volumes.
pub fn patch(volume: &PersistentVolume, to: &Node, arrival: Arrival) -> Option<Value> {
    let path = path_on(to, meta::name(&volume.metadata), image_mode(volume))?;
    let after = state(volume).switched(meta::name(&to.metadata), arrival);
    let mut annotations = moves::ended(None);
    annotations[ARRIVAL] = json!(after.moves.arrival);
    annotations[CREATE] = "false".into();
    annotations[PAIR] = json!(after.pair);
    annotations[REPORT] = json!(after.report);
    annotations[FAILOVER] = json!(after.failover);
    annotations[SUPERSEDED] = json!(after.superseded);
    let mut patch = moves::patch(volume.metadata.resource_version.as_deref(), annotations);
    patch["metadata"]["labels"] = json!({NODE: after.node, keelson_standby::NODE: after.standby()});
    patch["spec"] = json!({"local": {"path": path}, "nodeAffinity": affinity(to)});
    Some(patch)
}
