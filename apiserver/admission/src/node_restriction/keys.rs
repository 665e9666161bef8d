//! A node may not publish another node's WireGuard key. Peers would then have to choose between the
//! two, and cut one of them off.

use apiserver_pipeline::Attributes;
use keelson_mesh::{ANNOTATION, Announcement, PublicKey};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use crate::forbidden;

fn key_of(node: &Value) -> Option<PublicKey> {
    Announcement::parse(meta::annotation(node, ANNOTATION)?).map(|announcement| announcement.key)
}

pub(super) async fn admit(attributes: &Attributes<'_>, node: &str) -> Result<(), StatusError> {
    let Some(key) = key_of(attributes.object)
        .filter(|key| attributes.old_object.and_then(key_of) != Some(*key))
    else {
        return Ok(());
    };
    // A key is known to others only after it was stored, so a cache that has caught up has its
    // owner.
    attributes.cluster.caught_up().await?;
    let nodes = attributes.cluster.snapshot("", "nodes").unwrap_or_default();
    for other in nodes.iter().filter(|other| other.name() != node) {
        if key_of(&other.value()?) == Some(key) {
            let why = format!(
                "node {node:?} is not allowed to publish the WireGuard key of node {:?}",
                other.name()
            );
            return Err(forbidden(attributes, why));
        }
    }
    Ok(())
}
