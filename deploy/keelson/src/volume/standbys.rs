//! What the removal of a node has to know about standby copies.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_cli::Result;
use keelson_client::local_volumes::{health, state_of};
use keelson_client::{Client, ListOptions};
use keelson_volume::failover::Health;
use keelson_volume::standby::{Freshness, NODE};

use super::moves::bound_claim;
use super::requests::{is_open, retried};

/// Names the standbys on a node that may be the last or the newest copy of their volume.
pub async fn needed_on(client: &Client, node: &str) -> Result<Vec<String>> {
    let (mut needed, paired) = (Vec::new(), ListOptions::labels(format!("{NODE}={node}")));
    for object in
        retried("list the volumes", async || client.all::<PersistentVolume>().list(&paired).await).await?.items
    {
        let volume = state_of(&object);
        let primary = retried("read a node", async || client.all::<Node>().find(&volume.node).await).await?;
        // A node that has just died is still Ready.
        let is_up = health(primary.as_ref()) == Health::Healthy
            && is_open(primary.as_ref().and_then(keelson_supervisor::api::agent_address)).await;
        // A standby that is unconfirmed because its own node is lost must not hold up that node's removal.
        let is_newer = volume.depends_on_standby() && !volume.is_unconfirmed();
        if is_newer || (!is_up && volume.freshness() != Freshness::Missing) {
            let title = bound_claim(&object).unwrap_or(volume.name);
            needed.push(format!("the standby of {title}, which may be its last copy"));
        }
    }
    Ok(needed)
}
