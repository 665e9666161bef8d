//! Chooses the nodes to which local volumes move. [`keelson_volumes::moves`] describes the whole
//! protocol.
//!
//! It decides on a snapshot of the scheduler's state, outside the scheduler's actor. The room that
//! it finds is not reserved against pods that arrive during the copy.

mod images;
pub(crate) mod immediate;
mod pairs;
mod plan;
pub(crate) mod standbys;
mod successors;
mod takeovers;

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::Client;
use keelson_client::local_volumes::{annotate, node_of};
use keelson_process::BoxError;
use keelson_volumes::Phase;
use keelson_volumes::moves::{self, FAILURE, Failure, MOVE, Move, REQUEST, TO_STANDBY};
use plan::{Group, state};
use serde_json::json;
use successors::Successors;

use crate::profile::Profiles;
use crate::service::Caches;

/// A node begins no further move while it copies this many volumes. Volumes that share a pod begin
/// together all the same.
const MAX_COPIES_PER_NODE: usize = 4;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Decides on each request for a move, until the future is dropped.
pub(crate) async fn run(client: &Client, caches: &Caches, profiles: &Profiles) {
    let mut changes = caches
        .volumes
        .subscribe_to(|volume| state(volume).request.is_some());
    loop {
        let requested = Vec::from_iter(
            caches
                .volumes
                .store()
                .values()
                .filter(|volume| state(volume).request.is_some())
                .cloned(),
        );
        let Some(volume) = next_due(&requested) else {
            if changes.batch().await.is_none() {
                return std::future::pending().await;
            }
            continue;
        };
        let decided = decide(client, caches, profiles, volume, &requested).await;
        if let Err(error) = decided.and(
            caches
                .volumes
                .freshness()
                .catch_up()
                .await
                .map_err(Into::into),
        ) {
            tracing::info!(volume = volume.metadata.name, %error, "cannot begin the move of a volume, trying again");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns a volume that has no target yet, and whose node is not busy with other copies.
fn next_due(requested: &[Arc<PersistentVolume>]) -> Option<&Arc<PersistentVolume>> {
    let (mut undecided, mut busy_nodes) = (Vec::new(), Vec::new());
    for volume in requested {
        let state = state(volume);
        if state.phase() == Some(Phase::Requested) {
            undecided.push(volume);
        } else if state.stage() != Some(&moves::Stage::Ready) {
            busy_nodes.push(node_of(volume));
        }
    }
    let copies_on = |node| busy_nodes.iter().filter(|busy| **busy == node).count();
    let is_urgent =
        |volume: &PersistentVolume| state(volume).request.as_deref() == Some(TO_STANDBY);
    undecided
        .into_iter()
        .find(|volume| is_urgent(volume) || copies_on(node_of(volume)) < MAX_COPIES_PER_NODE)
}

/// Writes the target of a volume and of those that share pods with it, or else why there is none.
async fn decide(
    client: &Client,
    caches: &Caches,
    profiles: &Profiles,
    volume: &Arc<PersistentVolume>,
    requested: &[Arc<PersistentVolume>],
) -> Result<(), BoxError> {
    let (mut cluster, waiting) = caches.snapshot(client, profiles);
    let mut group = Group::around(volume, &cluster, &waiting);
    Successors::default()
        .replace(client, profiles, &cluster.devices, &mut group)
        .await?;
    plan::anticipate(&mut cluster, requested);
    let to = match group.choose_target(&mut cluster) {
        Ok(to) => to,
        Err(message) => {
            let failure = Failure {
                message,
                at: jiff::Timestamp::now().as_second(),
                had_begun: false,
            };
            annotate(client, volume, moves::ended(Some(failure))).await?;
            return Ok(());
        }
    };
    // All requests come first, because the controller gives up a move that would leave one of a
    // pod's volumes behind.
    let mut members = Vec::new();
    for member in group
        .volumes
        .iter()
        .filter(|member| state(member).current.is_none())
    {
        members.push(
            annotate(
                client,
                member,
                json!({REQUEST: state(volume).request, FAILURE: null}),
            )
            .await?,
        );
    }
    for member in members {
        let chosen = Move {
            id: uuid::Uuid::new_v4().to_string(),
            to: to.clone(),
            stopping_since: None,
        };
        annotate(client, &member, json!({MOVE: chosen})).await?;
    }
    Ok(())
}
