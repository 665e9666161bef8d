//! Decides for the controller whether a group of volumes fails over to its standby, and which step
//! of the failover comes next.

use std::time::Duration;

pub use crate::health::Health;
use crate::standby::{Abandoned, Failover, Freshness, Loss, MAX_DATA_LOSS, Stage, Superseded};
use crate::table::{Activity, State};
use crate::volume::{Volume, common_pair, next_generation};

/// The time that fencing a node takes, roughly. All of it counts as lost writes.
const LOSS_BY_FENCE: Duration = Duration::from_secs(30);
/// The time that fencing takes if the node has lost the API and still renews its lease, or only
/// serves a shared volume and so has no lease.
const LOSS_BY_LATE_FENCE: Duration = Duration::from_secs(180);

#[derive(Clone, Debug, Default)]
pub struct Situation {
    /// The existing volumes of the group, in the order in which their pair lists them.
    pub group: Vec<Volume>,
    pub primary: Health,
    pub standby: Health,
    pub is_standby_cordoned: bool,
    /// True if a pod that is bound to the primary and has not ended uses a member.
    pub is_in_use: bool,
    /// The health of each other node on which a pod that has not ended uses a shared member.
    pub clients: Vec<Health>,
    /// True if a pod on the primary runs without fast failover.
    pub has_unfenced_pod: bool,
    /// For how long the controller has seen no pod that could have written to a member.
    pub unused_for: Duration,
    /// True if `primary`, `is_in_use` and `clients` were read from the API server, later than
    /// `group`.
    pub is_fresh: bool,
    /// True if the store would have no quorum without the primary's machine.
    pub is_needed_for_quorum: bool,
    /// The lowest data loss limit among the members' claims, or `None` if any claim has no limit.
    pub max_loss: Option<Duration>,
    /// The present time, in microseconds since the epoch.
    pub now: u64,
}

/// Why a group does not fail over, or would not.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Obstacle {
    #[error("its pod's volumes have no common standby yet")]
    NoPair,
    #[error("its node is healthy")]
    PrimaryHealthy,
    #[error("it is {0}")]
    Busy(State),
    #[error("its standby's node is down")]
    StandbyDown,
    #[error("its standby has no whole copy")]
    NoCopy,
    #[error("not each of its pod's claims has a valid {MAX_DATA_LOSS}")]
    NoLimit,
    #[error("its limit for the loss was lowered")]
    LimitLowered,
    #[error("its limit for the loss is below the {LOSS_BY_FENCE:?} that fencing takes")]
    LimitTooLow,
    #[error(
        "its limit for the loss is below the {LOSS_BY_LATE_FENCE:?} that a shared volume needs"
    )]
    LimitTooLowForSharing,
    #[error("its node is not fenced")]
    NotFenced,
    #[error("its standby's node is cordoned")]
    Cordoned,
    /// The scheduler or the standby has given this reason.
    #[error("{0}")]
    Reported(String),
    #[error("a pod that is not known to have stopped uses it")]
    InUse,
    #[error("its standby's copy is not current")]
    NotCurrent,
    #[error("its pod runs without fast failover")]
    UnfencedPod,
    #[error(
        "a server or the witness is down, and the store would have no majority without its node"
    )]
    NoQuorum,
}

/// The controller's next action. A step writes to one volume: the member with the given index, or
/// else the volume that was passed to [`next_step`].
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Nothing,
    /// Tells the user why the group does not fail over.
    Explain(Obstacle),
    /// Deletes the group's pods. Their agents confirm that they have ended.
    StopPods,
    /// Reads the situation again from the API server, and decides again with
    /// [`Situation::is_fresh`] set.
    ReadFresh,
    /// Sets [`Volume::failover`].
    Mark(usize, Failover),
    /// Removes [`Volume::failover`].
    Unmark,
    /// Removes [`Volume::failover`], and sets [`Volume::abandoned`].
    Abandon(Abandoned),
    /// Writes [`Volume::switched`].
    Switch {
        member: usize,
        to: String,
        generation: u64,
        loss: Loss,
    },
    /// Creates the VolumeSnapshot for the old primary's image, and then removes
    /// [`Volume::superseded`].
    SetAside(Superseded),
}

/// Returns the leader's mark that begins a failover.
pub fn mark(group: &[Volume], max_loss: Option<Duration>, now: u64) -> Failover {
    let generation = next_generation(group, now);
    Failover {
        generation,
        max_loss,
        stage: Stage::Marked,
        unused_for: Duration::ZERO,
        accepts_damage: false,
    }
}

pub fn next_step(volume: &Volume, situation: &Situation) -> Step {
    if let Some(superseded) = &volume.superseded {
        return Step::SetAside(superseded.clone());
    }
    if volume.unreadable.is_some() {
        return Step::Nothing;
    }
    // The standby can have an old image again if its disk was rolled back to before a switch.
    let is_idle = volume.states().next().is_none() && situation.is_primary_sound();
    if let Some(node) = volume
        .standby()
        .filter(|_| is_idle && volume.report.as_ref().is_some_and(|it| it.has_old_image))
    {
        return Step::SetAside(Superseded {
            node: node.to_owned(),
            generation: volume.generation(),
        });
    }
    let leader = situation.group.first().filter(|first| first.is_leader());
    match &volume.failover {
        None if volume.is_leader() => begin(situation),
        Some(failover) if volume.is_leader() => advance(volume, failover, situation),
        Some(failover) if !leader.is_some_and(|leader| is_marked(leader, failover)) => Step::Unmark,
        _ => Step::Nothing,
    }
}

fn is_marked(volume: &Volume, failover: &Failover) -> bool {
    volume
        .failover
        .as_ref()
        .is_some_and(|own| own.generation == failover.generation)
}

fn begin(situation: &Situation) -> Step {
    if situation.is_primary_sound() {
        return Step::Nothing;
    }
    match situation.may_begin_by_itself() {
        Ok(()) => Step::Mark(0, mark(&situation.group, situation.max_loss, situation.now)),
        Err(obstacle) => Step::Explain(obstacle),
    }
}

/// Returns true if the volume would still fail over when its node is fenced only after minutes. If
/// not, its pod should keep running.
pub fn follows_late_fence(volume: &Volume, max_loss: Option<Duration>) -> bool {
    volume.failover.is_some() || (max_loss >= Some(LOSS_BY_LATE_FENCE) && volume.unplaced.is_none())
}

impl Situation {
    /// Returns the state of a member whose copy on the primary must no longer be used.
    pub fn bad_copy(&self) -> Option<State> {
        self.group
            .iter()
            .flat_map(Volume::states)
            .find(|state| matches!(state, State::Lost | State::Behind))
    }

    pub fn is_primary_sound(&self) -> bool {
        self.primary == Health::Healthy && self.bad_copy().is_none()
    }

    fn is_agent_up(&self) -> bool {
        matches!(self.primary, Health::Healthy | Health::NotReady)
    }

    fn has_pods(&self) -> bool {
        self.is_in_use || !self.clients.is_empty()
    }

    /// Returns true if each pod is on a node whose agent would confirm its end.
    fn can_stop_pods(&self) -> bool {
        let can_stop_own = self.is_agent_up() && self.bad_copy().is_some();
        (can_stop_own || !self.is_in_use)
            && self.clients.iter().all(|client| *client == Health::Healthy)
    }

    /// Fails unless the group would fail over by itself if its machine died now.
    pub fn protection(&self) -> Result<(), Obstacle> {
        if !self.is_primary_sound() {
            return self.may_begin_by_itself();
        }
        let after_fence = Situation {
            primary: Health::Fenced,
            ..self.clone()
        };
        after_fence.check(Some(self.max_loss.ok_or(Obstacle::NoLimit)?))?;
        unless(
            self.group
                .iter()
                .any(|member| member.freshness() != Freshness::Current),
            Obstacle::NotCurrent,
        )?;
        unless(self.max_loss < Some(LOSS_BY_FENCE), Obstacle::LimitTooLow)?;
        let is_shared = self.group.iter().any(Volume::is_shared);
        unless(
            is_shared && self.max_loss < Some(LOSS_BY_LATE_FENCE),
            Obstacle::LimitTooLowForSharing,
        )?;
        unless(self.has_unfenced_pod, Obstacle::UnfencedPod)?;
        unless(self.is_needed_for_quorum, Obstacle::NoQuorum)
    }

    fn may_begin_by_itself(&self) -> Result<(), Obstacle> {
        self.check(Some(self.max_loss.ok_or(Obstacle::NoLimit)?))?;
        // The copy only gets older, so a limit that the standby has rejected is not tried again.
        let verdict = self.group[0]
            .report
            .as_ref()
            .and_then(|report| report.verdict.as_ref());
        if let Some(verdict) = verdict.filter(|verdict| verdict.max_loss == self.max_loss) {
            verdict.outcome.clone().map_err(Obstacle::Reported)?;
        }
        unless(!self.can_stop_pods(), Obstacle::InUse)
    }

    /// Fails if a failover with this data loss limit must neither begin nor go on. A failover that
    /// a person has requested has no limit.
    pub fn check(&self, max_loss: Option<Duration>) -> Result<(), Obstacle> {
        common_pair(&self.group).ok_or(Obstacle::NoPair)?;
        unless(self.is_primary_sound(), Obstacle::PrimaryHealthy)?;
        for member in &self.group {
            let ask = if member.failover.is_some() {
                Volume::may_go_on
            } else {
                Volume::may_begin
            };
            ask(member, Activity::FailOver).map_err(Obstacle::Busy)?;
        }
        unless(self.standby != Health::Healthy, Obstacle::StandbyDown)?;
        unless(
            self.group
                .iter()
                .any(|member| member.freshness() == Freshness::Missing),
            Obstacle::NoCopy,
        )?;
        if max_loss.is_none() {
            return Ok(());
        }
        unless(
            self.is_agent_up() && self.bad_copy().is_none(),
            Obstacle::NotFenced,
        )?;
        unless(self.max_loss < max_loss, Obstacle::LimitLowered)?;
        // With a cordoned or unfit standby, a failover would lose writes and start no pod.
        unless(self.is_standby_cordoned, Obstacle::Cordoned)?;
        self.group[0]
            .unplaced
            .clone()
            .map_or(Ok(()), |why| Err(Obstacle::Reported(why)))
    }
}

fn unless(applies: bool, obstacle: Obstacle) -> Result<(), Obstacle> {
    if applies { Err(obstacle) } else { Ok(()) }
}

fn advance(leader: &Volume, failover: &Failover, situation: &Situation) -> Step {
    let (group, generation) = (&situation.group, failover.generation);
    if let Stage::Committed(loss) = failover.stage {
        let member = group
            .iter()
            .rposition(|member| is_marked(member, failover))
            .unwrap_or(0);
        return Step::Switch {
            member,
            to: leader.standby().unwrap_or_default().to_owned(),
            generation,
            loss,
        };
    }
    if let Err(why) = situation
        .check(failover.max_loss)
        .map_err(|obstacle| obstacle.to_string())
    {
        return if situation.is_fresh {
            Step::Abandon(Abandoned { generation, why })
        } else {
            Step::ReadFresh
        };
    }
    if let Some(member) = group.iter().position(|member| !is_marked(member, failover)) {
        return Step::Mark(member, failover.clone());
    }
    let reach = |stage| {
        Step::Mark(
            0,
            Failover {
                stage,
                unused_for: situation.unused_for,
                ..failover.clone()
            },
        )
    };
    if failover.stage == Stage::Marked {
        return match (situation.has_pods(), situation.is_fresh) {
            (true, _) if situation.can_stop_pods() => Step::StopPods,
            (true, _) => Step::Nothing,
            (false, false) => Step::ReadFresh,
            (false, true) => reach(Stage::Stopped),
        };
    }
    let verdict = leader
        .report
        .as_ref()
        .and_then(|report| report.verdict.clone());
    match verdict
        .filter(|verdict| verdict.generation == generation)
        .map(|verdict| verdict.outcome)
    {
        None => Step::Nothing,
        Some(Ok(loss)) => reach(Stage::Committed(loss)),
        Some(Err(why)) => Step::Abandon(Abandoned { generation, why }),
    }
}
