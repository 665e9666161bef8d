//! What the removal of a node and the restore of a cluster have to know about standby copies.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_cli::{Result, say};
use keelson_client::local_volumes::{health, state_of};
use keelson_client::{Client, ListOptions, Patch};
use keelson_volume::failover::Health;
use keelson_volume::standby::{Freshness, NODE, REPORT, REQUEST};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::moves::bound_claim;
use super::requests::{POLL, is_open, retried};

/// After the restore of a cluster, its workers take a moment to follow.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);

async fn list(client: &Client, selector: &str) -> Result<Vec<PersistentVolume>> {
    let options = ListOptions::labels(selector);
    Ok(retried("list the volumes", async || client.all().list(&options).await).await?.items)
}

/// Names the standbys on a node that may be the last or the newest copy of their volume.
pub async fn needed_on(client: &Client, node: &str) -> Result<Vec<String>> {
    let mut needed = Vec::new();
    for object in list(client, &format!("{NODE}={node}")).await? {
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

/// Waits a moment until the standbys of a restored cluster have responded, and says which volumes get no pods. The user has said that
/// the nodes in `lost` do not return.
pub async fn report_after_restore(client: &Client, lost: &[&str]) -> Result<()> {
    for volume in list(client, NODE).await?.iter().map(state_of) {
        if volume.is_unconfirmed() && volume.standby().is_some_and(|standby| lost.contains(&standby)) {
            let no_copy = Patch::Merge(json!({"metadata": {"annotations": {REPORT: null}}}));
            retried("change a volume", async || client.all::<PersistentVolume>().patch(&volume.name, &no_copy).await)
                .await?;
        }
    }
    let (deadline, mut volumes) = (Instant::now() + CONFIRMATION_TIMEOUT, list(client, NODE).await?);
    while Instant::now() < deadline && volumes.iter().any(|volume| state_of(volume).is_unconfirmed()) {
        sleep(POLL).await;
        volumes = list(client, NODE).await?;
    }
    for object in &volumes {
        let (volume, Some(claim)) = (state_of(object), bound_claim(object)) else { continue };
        let standby = volume.standby().unwrap_or_default();
        if volume.freshness() == Freshness::Ahead {
            say!(
                "{claim}: its standby on {standby} has newer data. To go on with that: keelson volume failover {claim}"
            );
        } else if volume.is_unconfirmed() {
            say!(
                "{claim}: its pods wait for its standby on {standby}, which may have newer data. If that node is lost, remove the \
                 claim's annotation {REQUEST}."
            );
        }
    }
    Ok(())
}
