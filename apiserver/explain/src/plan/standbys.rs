//! What the loss of a node does to volumes that have a standby.

use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::{meta, time};
use keelson_volumes::Summary;
use keelson_volumes::standby::{MAX_DATA_LOSS, REQUEST, max_data_loss};
use serde_json::{Value, json};

use super::effects::Type;
use super::world::World;
use crate::objects::{CLAIMS, NODES};

/// Returns false, and reports nothing, unless the node is the volume's standby, or is its primary
/// and a copy is left.
pub fn report_loss(world: &mut World, volume: &Value, node: &str) -> bool {
    let find_node = |name: &str| world.view.get(NODES, "", name).found();
    let Some(summary) = Summary::of(volume, find_node, time::now().as_second()) else {
        return false;
    };
    let [namespace, name] =
        ["namespace", "name"].map(|field| volume.at(&["spec", "claimRef"]).text(field));
    if summary.node.as_deref() == Some(node) {
        world.report(
            Type::Changed,
            volume,
            format!("claim {namespace}/{name} loses its standby"),
        );
        return true;
    }
    if summary.lag_seconds.is_none() || !keelson_volumes::moves::is_directory_on(volume, node) {
        return false;
    }
    let claim = world
        .view
        .get(CLAIMS, namespace, name)
        .found()
        .unwrap_or_default();
    let limit = max_data_loss(
        meta::annotation(&claim, REQUEST),
        meta::annotation(&claim, MAX_DATA_LOSS),
    );
    let keeps_quorum =
        find_node(node).is_none_or(|node| super::quorum::loss(world.view, &node).is_none());
    let how = match (&summary.unprotected, limit) {
        _ if !keeps_quorum => "only when the store has a majority again".to_owned(),
        (None, Ok(Some(limit))) => {
            let standby = summary
                .node
                .as_deref()
                .and_then(find_node)
                .unwrap_or_default();
            let (key, mut switched) = ("kubernetes.io/hostname", volume.clone());
            let host = meta::label(&standby, key).or(summary.node.as_deref());
            let terms = switched
                .object("spec")
                .object("nodeAffinity")
                .object("required")
                .items_mut("nodeSelectorTerms");
            // A shared volume has a further term, which stays.
            if let Some(own) = terms.first_mut() {
                *own =
                    json!({"matchExpressions": [{"key": key, "operator": "In", "values": [host]}]});
            }
            world.put(switched);
            format!("by itself if that loses at most {limit:?}")
        }
        (why, _) => {
            let because = why
                .as_ref()
                .map(|why| format!(", because {why}"))
                .unwrap_or_default();
            format!("only when you type `keelson volume failover {namespace}/{name}`{because}")
        }
    };
    let message = format!(
        "the latest writes to claim {namespace}/{name}: its standby on {summary} takes over {how}"
    );
    world.report(Type::DataLost, volume, message);
    true
}
