//! The decisions of the agent that has a volume, or has had it.

use crate::state::{SetAside, Volume, common_pair};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Duty {
    Update,
    /// The whole group is to move to its standby, so the updates take the place of the move's own copy.
    PrepareHandover,
    /// When no pod has a member, one more update is sent, and the images are given up.
    HandOver,
}

/// Returns what `node` does for the group's standby, if anything.
pub fn duty(group: &[Volume], node: &str) -> Option<Duty> {
    let pair = common_pair(group)?;
    if !group.iter().all(|member| may_mount(member, node)) {
        return None;
    }
    // The scheduler writes all requests before the first target.
    let follows = |Volume { moves, .. }: &Volume| {
        moves.request.is_some() && moves.current.as_ref().is_none_or(|current| current.to == pair.node)
    };
    Some(match (group.iter().all(follows), group.iter().all(|member| member.moves.holds_pods())) {
        (false, _) => Duty::Update,
        (true, false) => Duty::PrepareHandover,
        (true, true) => Duty::HandOver,
    })
}

/// Returns true if `node` may give the volume to a pod. The volume must have been read from the API server after the pod was bound.
pub fn may_mount(volume: &Volume, node: &str) -> bool {
    volume.node == node && volume.failover.is_none() && volume.moves.left_for().is_none()
}

/// Returns true if the node's image, which it got with `image_generation`, is the one that the order means. `is_primary` is what the
/// API server says now: the volume may have come back since.
pub fn must_set_aside(order: &SetAside, image_generation: u64, is_primary: bool) -> bool {
    !is_primary && image_generation < order.generation
}
