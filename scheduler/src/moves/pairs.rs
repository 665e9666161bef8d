//! Decides whether a group needs a new [pair](keelson_volumes::standby::Pair). Pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use keelson_client::local_volumes::{image_mode, state_of};
use keelson_client::nodes::{is_ready, ready_condition};
use keelson_client::storage::{claim_of, volume_name};
use keelson_client::{ObjectKey, annotation};
use keelson_objects::fencing::Fence;
use keelson_volumes::standby::{Freshness, MAX_MEMBERS, REQUEST, is_requested};
use keelson_volumes::{Activity, Volume, common_pair};

use super::plan::Group;
use crate::cluster::ClusterState;

/// A standby whose node has not been Ready for this long is replaced, if another node fits.
const REPLACE_AFTER_SECONDS: i64 = 600;
/// A move that has failed is not requested again for this long.
const RETRY_SECONDS: u64 = 60;

#[derive(Debug, PartialEq)]
pub enum Need {
    Nothing,
    /// The group's first volume is to have no standby.
    Unpair,
    /// The volumes with these names are to get a pair on a node that is yet to be chosen. Their
    /// present pair stays if no node fits.
    Pair(Vec<String>),
    Impossible(String),
}

fn find_claim<'a>(
    volume: &PersistentVolume,
    cluster: &'a ClusterState,
) -> Option<&'a Arc<PersistentVolumeClaim>> {
    let named = claim_of(volume)?;
    let key = ObjectKey::new(
        named.namespace.as_deref().unwrap_or_default(),
        named.name.as_deref().unwrap_or_default(),
    );
    cluster
        .storage
        .claim(&key)
        .filter(|claim| claim.metadata.uid == named.uid)
}

/// Returns true if the volume's claim asks for a standby. A mistyped value neither creates a
/// standby nor gives one up.
fn is_wanted(volume: &PersistentVolume, cluster: &ClusterState) -> bool {
    if claim_of(volume).is_none() || image_mode(volume).is_none() {
        return false;
    }
    let value = find_claim(volume, cluster).and_then(|claim| annotation(&claim.metadata, REQUEST));
    is_requested(value).unwrap_or_else(|_| state_of(volume).pair.is_some())
}

/// Returns true if the group is idle, and a move to its standby would be quick.
pub fn may_hand_over(group: &Group, cluster: &ClusterState, now: i64) -> bool {
    group
        .volumes
        .iter()
        .map(|volume| state_of(volume))
        .all(|volume| {
            volume.states().next().is_none()
                && volume.freshness() == Freshness::Current
                && volume
                    .moves
                    .failure
                    .as_ref()
                    .is_none_or(|failure| now.abs_diff(failure.at) > RETRY_SECONDS)
                && serves(cluster, &volume)
        })
}

pub fn need(group: &Group, cluster: &ClusterState, now: i64) -> Need {
    let (first, find_node) = (state_of(&group.volumes[0]), |name: &str| {
        cluster.node(name)?.node.as_deref()
    });
    // A switch takes the members to the other node one by one.
    let paired = first
        .members()
        .iter()
        .filter_map(|name| cluster.storage.volume(name));
    let activity = if is_wanted(&group.volumes[0], cluster) {
        Activity::Pair
    } else {
        Activity::Unpair
    };
    let is_busy = group
        .volumes
        .iter()
        .chain(paired)
        .any(|volume| state_of(volume).may_begin(activity).is_err());
    // While the primary is down, the standby may have the only copy.
    if is_busy || !serves(cluster, &first) {
        return Need::Nothing;
    }
    if activity == Activity::Unpair {
        return Need::Unpair;
    }
    // After a restore, only a person gives up a standby that has not responded: by the claim, or by
    // removing its node.
    if first.is_unconfirmed() && first.standby().and_then(find_node).is_some() {
        return Need::Nothing;
    }
    // The group lacks its pods until the claim names the new volume.
    if find_claim(&group.volumes[0], cluster).is_some_and(|claim| volume_name(claim).is_none()) {
        return Need::Nothing;
    }
    let wanted = group
        .volumes
        .iter()
        .filter(|volume| is_wanted(volume, cluster));
    let mut members = Vec::from_iter(wanted.map(|volume| state_of(volume)));
    members.sort_by(|one, other| one.name.cmp(&other.name));
    // Other obstacles, such as a cordon or a lack of memory, are temporary and not worth a whole
    // new copy.
    let is_of_use = |name: &str| {
        find_node(name).is_some_and(|node| !is_long_gone(node, now)) && group.selects(cluster, name)
    };
    match common_pair(&members) {
        Some(pair) if is_of_use(&pair.node) => Need::Nothing,
        _ if members.len() > MAX_MEMBERS => Need::Impossible(format!(
            "its pods have more than {MAX_MEMBERS} such volumes"
        )),
        _ => Need::Pair(members.into_iter().map(|member| member.name).collect()),
    }
}

/// Returns true if the volume's node is up.
pub fn serves(cluster: &ClusterState, volume: &Volume) -> bool {
    let node = cluster
        .node(&volume.node)
        .and_then(|node| node.node.as_deref());
    node.is_some_and(|node| is_ready(node) && Fence::of(&node.metadata.annotations).is_none())
}

fn is_long_gone(node: &Node, now: i64) -> bool {
    let since = ready_condition(node).and_then(|it| it.last_transition_time.as_ref());
    !is_ready(node) && since.is_some_and(|since| now - since.0.as_second() > REPLACE_AFTER_SECONDS)
}
