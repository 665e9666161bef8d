//! What `keelson status` says about standby copies.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::ListOptions;
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_terminal::in_time;
use keelson_volumes::Summary;
use keelson_volumes::storage::directories::NODE;
use serde_json::json;

use super::moves::bound_claim;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a line for each claim that has asked for a standby. A machine that may not list volumes
/// has none.
pub async fn notes(layout: &Layout, nodes: Option<&Vec<Node>>) -> Vec<String> {
    let (Some(nodes), Ok(client)) = (nodes, api::client(layout)) else {
        return Vec::new();
    };
    let (volumes, local) = (client.all::<PersistentVolume>(), ListOptions::labels(NODE));
    let Ok(listed) = in_time("list the volumes", TIMEOUT, volumes.list(&local)).await else {
        return Vec::new();
    };
    let find_node = |name: &str| {
        nodes
            .iter()
            .find(|it| it.metadata.name.as_deref() == Some(name))
            .map(|it| json!(it))
    };
    let line = |volume: &PersistentVolume| {
        let summary = Summary::of(
            &json!(volume),
            find_node,
            jiff::Timestamp::now().as_second(),
        )?;
        let unprotected = summary
            .unprotected
            .as_ref()
            .map(|why| format!(", and would not fail over by itself: {why}"))
            .unwrap_or_default();
        Some(format!(
            "the claim {} has its standby on {summary}{unprotected}",
            bound_claim(volume)?
        ))
    };
    listed.items.iter().filter_map(line).collect()
}
