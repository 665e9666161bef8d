//! The states of a volume, and the one table of what may begin in each.

use std::fmt;

use Activity::*;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Activity {
    /// Fills a new volume from a snapshot or another volume.
    Populate,
    Grow,
    Snapshot,
    /// Makes the volume the source of a new one.
    Clone,
    /// Gives the volume a standby, or another one.
    Pair,
    /// Gives the standby up, which then retires its copy.
    Unpair,
    Move,
    RollBack,
    Convert,
    FailOver,
    Restore,
}

/// The phases that all activities share, in their order. An activity skips the phases that it does
/// not need.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Phase {
    /// Somebody has asked for the activity, which has not begun.
    Requested,
    /// The volume's pods go on running.
    Prepare,
    /// No new pod gets the volume. The activity can still be given up.
    StopPods,
    /// The outcome is decided, and the objects have yet to follow.
    Commit,
    /// Pods may run again.
    CleanUp,
}

/// A state that restricts what may happen to a volume. A volume can be in several states at once,
/// and is idle if it is in none.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum State {
    /// The annotation with this key cannot be parsed, so anything may be under way.
    Unreadable(&'static str),
    Busy(Activity, Phase),
    /// The primary's copy is missing, or its disk has failed.
    Lost,
    /// The standby has later writes than the primary.
    Behind,
    /// The primary has lost writes that it once had, or another node has a newer copy.
    Outdated,
    /// The cluster was restored, and other nodes have yet to say whether they have later writes.
    Unconfirmed,
}

impl State {
    /// Returns true if the activity may begin in this state. docs/internals/volumes.md has the
    /// reasons.
    pub fn allows(self, activity: Activity) -> bool {
        let allowed: &[Activity] = match self {
            State::Busy(Grow | Snapshot | Clone | Pair | Unpair, _) => return true,
            State::Busy(own, Phase::CleanUp) => return activity != own,
            State::Busy(Populate, _) => &[Pair, Unpair, Restore],
            State::Busy(Move, Phase::Requested) => {
                &[Grow, Snapshot, Pair, Unpair, Move, FailOver, Restore]
            }
            State::Busy(Move, Phase::Prepare | Phase::StopPods) => &[Snapshot, FailOver, Restore],
            State::Busy(RollBack, _) => &[Snapshot, Clone, Pair, Unpair, FailOver, Restore],
            State::Behind | State::Outdated => &[Snapshot, Unpair, FailOver, Restore],
            State::Unconfirmed => &[Snapshot, Pair, Unpair, Convert, FailOver, Restore],
            State::Lost => &[FailOver, Restore],
            State::Busy(Move | Convert | FailOver | Restore, _) | State::Unreadable(_) => {
                &[Restore]
            }
        };
        allowed.contains(&activity)
    }

    /// Returns true if no new pod gets the volume.
    pub fn holds_pods(self) -> bool {
        !matches!(
            self,
            State::Busy(_, Phase::Requested | Phase::Prepare | Phase::CleanUp)
        )
    }

    /// Returns the word that `keelson volumes` shows in place of the claim's phase.
    pub fn status(self) -> Option<&'static str> {
        Some(match self {
            State::Busy(Populate | Snapshot | Clone | Pair | Unpair, _)
            | State::Busy(_, Phase::CleanUp) => {
                return None;
            }
            State::Busy(Grow, _) => "Resizing",
            State::Busy(Move, _) => "Moving",
            State::Busy(RollBack, _) => "RollingBack",
            State::Busy(Convert, _) => "Converting",
            State::Busy(FailOver, _) => "FailingOver",
            State::Busy(Restore, _) => "Restoring",
            State::Unreadable(_) => "Unknown",
            State::Lost => "Lost",
            State::Behind => "Behind",
            State::Outdated => "Outdated",
            State::Unconfirmed => "Unconfirmed",
        })
    }
}

/// Describes the state in words that continue "the volume is".
impl fmt::Display for State {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            State::Unreadable(key) => {
                return write!(
                    to,
                    "in an unknown state until its annotation {key} is corrected"
                );
            }
            State::Busy(Populate, _) => "being copied from its source",
            State::Busy(Grow, _) => "growing",
            State::Busy(Snapshot | Clone, _) => "being copied",
            State::Busy(Pair | Unpair, _) => "changing its standby",
            State::Busy(Move, _) => "moving to another node",
            State::Busy(RollBack, _) => "being rolled back",
            State::Busy(Convert, _) => "being converted",
            State::Busy(FailOver, _) => "failing over to its standby",
            State::Busy(Restore, _) => "being restored",
            State::Lost => "lost on its node",
            State::Behind => "older than its standby",
            State::Outdated => {
                "older than it has been (`keelson why` on its claim has the choices)"
            }
            State::Unconfirmed => {
                "waiting for other nodes, which may have newer data since the cluster was restored"
            }
        })
    }
}
