//! Checks that each standby could run its volumes' pods, and hands a group over whose pods can run
//! only there.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::Client;
use keelson_client::local_volumes::{annotate, state_of};
use keelson_process::BoxError;
use keelson_volumes::moves::{FAILURE, REQUEST, TO_STANDBY};
use keelson_volumes::standby::UNPLACED;
use serde_json::json;

use super::pairs::{may_hand_over, serves};
use super::plan::Group;
use super::successors::Successors;
use crate::cluster::ClusterState;
use crate::profile::Profiles;
use crate::service::Caches;

pub async fn check_all(
    client: &Client,
    caches: &Caches,
    profiles: &Profiles,
    successors: &mut Successors,
) {
    // The groups of one node fail over together, so they share a snapshot and are not promised the
    // same room.
    for leaders in leaders_by_node(caches).into_values() {
        let (mut cluster, waiting) = caches.snapshot(client, profiles);
        for leader in leaders.values() {
            let mut group = Group::around(leader, &cluster, &waiting);
            let checked = async {
                successors
                    .replace(client, profiles, &cluster.devices, &mut group)
                    .await?;
                check(client, &group, &mut cluster).await
            };
            if let Err(error) = checked.await {
                tracing::info!(volume = leader.metadata.name, %error, "cannot check a standby, trying again");
            }
        }
    }
}

/// Returns the groups' leaders by their node and name, without the groups that are being switched.
fn leaders_by_node(caches: &Caches) -> BTreeMap<String, BTreeMap<String, Arc<PersistentVolume>>> {
    let mut by_node = BTreeMap::<_, BTreeMap<_, _>>::new();
    for object in caches.volumes.store().values() {
        let volume = state_of(object);
        if volume.is_leader() && volume.failover.is_none() && !volume.moves.holds_pods() {
            by_node
                .entry(volume.node)
                .or_default()
                .insert(volume.name, object.clone());
        }
    }
    by_node
}

async fn check(client: &Client, group: &Group, cluster: &mut ClusterState) -> Result<(), BoxError> {
    let (object, leader) = (&group.volumes[0], state_of(&group.volumes[0]));
    // Between a fenced pod and its successor, the last finding stands.
    if group.pods.is_empty() && !serves(cluster, &leader) {
        return Ok(());
    }
    let is_due = may_hand_over(group, cluster, jiff::Timestamp::now().as_second())
        && group.is_shut_out(cluster);
    let unplaced = group.check_standby(cluster).err();
    if unplaced != leader.unplaced {
        annotate(client, object, json!({UNPLACED: unplaced})).await?;
    } else if is_due && unplaced.is_none() {
        annotate(client, object, json!({REQUEST: TO_STANDBY, FAILURE: null})).await?;
    }
    Ok(())
}
