//! Decides what a volume's present or former primary does: update the standby, mount the volume, or
//! set its image aside.

use crate::standby::SetAside;
use crate::table::{Activity, Phase, State};
use crate::volume::{Volume, common_pair};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Duty {
    Update,
    /// The whole group is to move to its standby, so the updates take the place of the move's own
    /// copy.
    PrepareHandover,
    /// As soon as no pod uses a member, the primary sends a last update and gives up its images.
    HandOver,
}

/// Returns what `node` does for the group's standby, if anything.
pub fn duty(group: &[Volume], node: &str) -> Option<Duty> {
    let pair = common_pair(group)?;
    if !group.iter().all(|member| is_primary(member, node)) {
        return None;
    }
    // The scheduler writes all requests before the first target.
    let follows = |Volume { moves, .. }: &Volume| {
        moves.request.is_some()
            && moves
                .current
                .as_ref()
                .is_none_or(|current| current.to == pair.node)
    };
    Some(
        match (
            group.iter().all(follows),
            group.iter().all(|member| member.moves.holds_pods()),
        ) {
            (false, _) => Duty::Update,
            (true, false) => Duty::PrepareHandover,
            (true, true) => Duty::HandOver,
        },
    )
}

/// Returns true if `node` is the volume's primary, and neither a failover nor a committed move is
/// about to change that.
fn is_primary(volume: &Volume, node: &str) -> bool {
    volume.node == node && volume.failover.is_none() && volume.moves.left_for().is_none()
}

/// Fails if the volume's own node may not give it to a pod. The volume must have been read from the
/// API server after the pod was bound.
///
/// Two states are allowed: a move lets pods start that were scheduled before it, and the node
/// checks by itself whether its copy is lost.
pub fn may_mount(volume: &Volume) -> Result<(), State> {
    first_hold(volume, &[])
}

/// Like [`may_mount`], for the agent's own work on a copy, which does not have to be the newest.
pub fn may_attach(volume: &Volume) -> Result<(), State> {
    first_hold(volume, &[State::Outdated, State::Unconfirmed])
}

fn first_hold(volume: &Volume, excepted: &[State]) -> Result<(), State> {
    let is_excepted = |state: &State| {
        excepted.contains(state)
            || matches!(
                state,
                State::Lost | State::Busy(Activity::Move, Phase::StopPods)
            )
    };
    volume
        .states()
        .find(|state| state.holds_pods() && !is_excepted(state))
        .map_or(Ok(()), Err)
}

/// Returns true if the node's image, which it got with `image_generation`, is the one that `order`
/// tells it to set aside. `is_primary` must come fresh from the API server, because the volume may
/// have come back since the order.
pub fn must_set_aside(order: &SetAside, image_generation: u64, is_primary: bool) -> bool {
    !is_primary && image_generation < order.generation
}
