//! Decides whether a group needs a new [pair](keelson_standby::Pair). Pure.

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use keelson_client::ObjectKey;
use keelson_client::local_volumes::image_mode;
use keelson_client::storage::claim_of;
use keelson_objects::fencing::Fence;
use keelson_objects::storage::damage::VOLUMES_LOST;
use keelson_standby::{MAX_MEMBERS, REQUEST, Volume, common_pair, is_requested};

use super::plan::{Group, is_ready, standby_state};
use crate::cluster::ClusterState;

/// A standby whose node has not been Ready for this long is replaced, if another node fits.
const REPLACE_AFTER_SECONDS: i64 = 600;

#[derive(Debug, PartialEq)]
pub enum Need {
    Nothing,
    /// The group's first volume is to have no standby.
    Unpair,
    /// The volumes with these names are to get a pair on a node that is yet to be chosen. Theirs stays if there is none.
    Pair(Vec<String>),
    Impossible(String),
}

/// A mistyped value neither creates a standby nor erases one.
fn is_wanted(volume: &PersistentVolume, cluster: &ClusterState) -> bool {
    let Some(named) = claim_of(volume).filter(|_| image_mode(volume).is_some()) else { return false };
    let key = ObjectKey::new(named.namespace.as_deref().unwrap_or_default(), named.name.as_deref().unwrap_or_default());
    let claim = cluster.storage.claim(&key).filter(|claim| claim.metadata.uid == named.uid);
    let value = claim.and_then(|claim| claim.metadata.annotations.as_ref()?.get(REQUEST));
    is_requested(value.map(String::as_str)).unwrap_or_else(|_| standby_state(volume).pair.is_some())
}

pub fn need(group: &Group, cluster: &ClusterState, now: i64) -> Need {
    let (first, find_node) = (standby_state(&group.volumes[0]), |name: &str| cluster.node(name)?.node.as_deref());
    // A switch takes the members to the other node one by one.
    let paired = first.members().iter().filter_map(|name| cluster.storage.volume(name));
    let is_changing = |it: Volume| it.failover.is_some() || it.moves.current.is_some() || it.moves.left_for().is_some();
    if group.volumes.iter().chain(paired).map(|volume| standby_state(volume)).any(is_changing) {
        return Need::Nothing;
    }
    // While the primary is down, the standby may have the only copy.
    if !find_node(&first.node).is_some_and(|node| serves(node, &first)) {
        return Need::Nothing;
    }
    if !is_wanted(&group.volumes[0], cluster) {
        return Need::Unpair;
    }
    let wanted = group.volumes.iter().filter(|volume| is_wanted(volume, cluster));
    let mut members = Vec::from_iter(wanted.map(|volume| standby_state(volume)));
    members.sort_by(|one, other| one.name.cmp(&other.name));
    match common_pair(&members).and_then(|pair| find_node(&pair.node)) {
        Some(standby) if !is_long_gone(standby, now) => Need::Nothing,
        _ if members.len() > MAX_MEMBERS => {
            Need::Impossible(format!("its pods have more than {MAX_MEMBERS} such volumes"))
        }
        _ => Need::Pair(members.into_iter().map(|member| member.name).collect()),
    }
}

fn serves(node: &Node, volume: &Volume) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let lost = conditions.find(|it| it.type_ == VOLUMES_LOST).and_then(|it| it.message.as_deref()).unwrap_or_default();
    is_ready(node)
        && Fence::of(&node.metadata.annotations).is_none()
        && !volume.members().iter().any(|it| lost.contains(it))
}

fn is_long_gone(node: &Node, now: i64) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let since = conditions.find(|it| it.type_ == "Ready").and_then(|it| it.last_transition_time.as_ref());
    !is_ready(node) && since.is_some_and(|since| now - since.0.as_second() > REPLACE_AFTER_SECONDS)
}
