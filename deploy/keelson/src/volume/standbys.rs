//! What the removal of a node has to know about its copies of other nodes' volumes.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::local_volumes::{health, state_of};
use keelson_client::{Client, ListOptions};
use keelson_machine::requests::{is_open, retried};
use keelson_terminal::Result;
use keelson_volumes::failover::Health;
use keelson_volumes::standby::{Freshness, NODE};

use super::moves::bound_claim;

/// Names the standbys on a node that may be the last or the newest copy of their volume.
pub async fn needed_on(client: &Client, node: &str) -> Result<Vec<String>> {
    let (mut needed, paired) = (Vec::new(), ListOptions::labels(format!("{NODE}={node}")));
    for object in retried("list the volumes", async || {
        client.all::<PersistentVolume>().list(&paired).await
    })
    .await?
    .items
    {
        let volume = state_of(&object);
        let is_up = is_up(client, &volume.node).await?;
        // A standby that is unconfirmed because its own node is lost must not hold up that node's
        // removal.
        let is_newer = volume.depends_on_standby() && !volume.is_unconfirmed();
        if is_newer || (!is_up && volume.freshness() != Freshness::Missing) {
            let title = bound_claim(&object).unwrap_or(volume.name);
            needed.push(format!(
                "the standby of {title}, which may be its last copy"
            ));
        }
    }
    Ok(needed)
}

/// Returns true if the volume of this name belongs to a claim, and its own node is down.
pub async fn is_stranded(client: &Client, volume: &str) -> Result<bool> {
    let found = retried("read a volume", async || {
        client.all::<PersistentVolume>().find(volume).await
    })
    .await?;
    let Some(object) = found.filter(|object| bound_claim(object).is_some()) else {
        return Ok(false);
    };
    Ok(!is_up(client, &state_of(&object).node).await?)
}

async fn is_up(client: &Client, node: &str) -> Result<bool> {
    let node = retried("read a node", async || {
        client.all::<Node>().find(node).await
    })
    .await?;
    // A node that has just died is still Ready.
    Ok(health(node.as_ref()) == Health::Healthy
        && is_open(node.as_ref().and_then(keelson_machine::api::agent_address)).await)
}
