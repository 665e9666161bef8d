//! The controller's decisions: whether a group fails over, and the next step of that.

use std::time::Duration;

use crate::state::{Abandoned, Failover, Freshness, Loss, Stage, Superseded, Volume, common_pair, next_generation};

/// How a volume's primary is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Health {
    Healthy,
    /// The node is not Ready, is gone, or has lost the data. Its pods may still run.
    Down,
    /// The node's Fence says `stopped`.
    Fenced,
}

#[derive(Clone, Debug)]
pub struct Situation {
    /// The members of the volume's pair that exist, in their order.
    pub group: Vec<Volume>,
    pub primary: Health,
    /// True if a pod that is bound to the primary and has not ended uses a member.
    pub is_in_use: bool,
    /// True if `primary` and `is_in_use` were read from the API server, later than `group`.
    pub is_fresh: bool,
    /// The least limit of the members' claims, if each of them has one.
    pub max_loss: Option<Duration>,
    /// True if a pod of the group has a further volume on the primary, and so could not start on the standby.
    pub is_tied: bool,
    /// A failover would then lose writes, and start no pod.
    pub is_standby_cordoned: bool,
    /// Microseconds since the epoch.
    pub now: u64,
}

/// Each writes to one volume: the member with this index, or else the one that was asked about.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Nothing,
    /// Tells the user why the group does not fail over.
    Explain(String),
    /// Asks for the situation again, with [`Situation::is_fresh`].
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
    /// Creates the VolumeSnapshot for the old primary's image, and then removes [`Volume::superseded`].
    SetAside(Superseded),
}

/// Returns the leader's mark that begins a failover.
pub fn mark(group: &[Volume], max_loss: Option<Duration>, now: u64) -> Failover {
    Failover { generation: next_generation(group, now), max_loss, stage: Stage::Marked }
}

pub fn next_step(volume: &Volume, situation: &Situation) -> Step {
    if let Some(superseded) = &volume.superseded {
        return Step::SetAside(superseded.clone());
    }
    let leader = situation.group.first().filter(|first| first.is_leader());
    match &volume.failover {
        None if volume.is_leader() => begin(volume, situation),
        Some(failover) if volume.is_leader() => advance(volume, failover, situation),
        Some(failover) if !leader.is_some_and(|leader| is_marked(leader, failover)) => Step::Unmark,
        _ => Step::Nothing,
    }
}

fn is_marked(volume: &Volume, failover: &Failover) -> bool {
    volume.failover.as_ref().is_some_and(|own| own.generation == failover.generation)
}

fn begin(leader: &Volume, situation: &Situation) -> Step {
    if situation.primary == Health::Healthy {
        return Step::Nothing;
    }
    if situation.max_loss.is_none() {
        return Step::Explain(format!("not each of its pod's claims has a valid {}", crate::MAX_DATA_LOSS));
    }
    // The copy only gets older, so the standby is not asked twice about one limit.
    let verdict = leader.report.as_ref().and_then(|report| report.verdict.as_ref());
    let rejection = verdict.filter(|it| it.max_loss == situation.max_loss).and_then(|it| it.outcome.clone().err());
    match obstacle(situation, situation.max_loss).or(rejection) {
        Some(why) => Step::Explain(why),
        None if situation.is_in_use => Step::Explain("a pod that is not known to have stopped uses it".to_owned()),
        None => Step::Mark(0, mark(&situation.group, situation.max_loss, situation.now)),
    }
}

/// Returns why a failover with this limit must neither begin nor go on.
fn obstacle(situation: &Situation, max_loss: Option<Duration>) -> Option<String> {
    let Situation { group, primary, .. } = situation;
    let is_ahead = group.iter().all(|member| member.freshness() == Freshness::Ahead);
    let why = if common_pair(group).is_none() {
        "its pod's volumes have no common standby yet"
    } else if *primary == Health::Healthy && !is_ahead {
        "its node is healthy"
    } else if group.iter().any(|member| member.moves.left_for().is_some() || member.superseded.is_some()) {
        "it is changing its node already"
    } else if group.iter().any(|member| member.report.is_none()) {
        "its standby has no whole copy"
    } else if max_loss.is_none() {
        return None;
    } else if *primary != Health::Fenced {
        "its node is not fenced"
    } else if situation.max_loss < max_loss {
        "its limit for the loss was lowered"
    } else if situation.is_standby_cordoned {
        "its standby's node is cordoned"
    } else if situation.is_tied {
        "its pod also uses a volume without a standby"
    } else {
        return None;
    };
    Some(why.to_owned())
}

fn advance(leader: &Volume, failover: &Failover, situation: &Situation) -> Step {
    let (group, generation) = (&situation.group, failover.generation);
    if let Stage::Committed(loss) = failover.stage {
        let member = group.iter().rposition(|member| is_marked(member, failover)).unwrap_or(0);
        return Step::Switch { member, to: leader.standby().unwrap_or_default().to_owned(), generation, loss };
    }
    if let Some(why) = obstacle(situation, failover.max_loss) {
        return if situation.is_fresh { Step::Abandon(Abandoned { generation, why }) } else { Step::ReadFresh };
    }
    if let Some(member) = group.iter().position(|member| !is_marked(member, failover)) {
        return Step::Mark(member, failover.clone());
    }
    let reach = |stage| Step::Mark(0, Failover { stage, ..failover.clone() });
    if failover.stage == Stage::Marked {
        return match (situation.is_in_use, situation.is_fresh) {
            (true, _) => Step::Nothing,
            (false, false) => Step::ReadFresh,
            (false, true) => reach(Stage::Stopped),
        };
    }
    let verdict = leader.report.as_ref().and_then(|report| report.verdict.clone());
    match verdict.filter(|verdict| verdict.generation == generation).map(|verdict| verdict.outcome) {
        None => Step::Nothing,
        Some(Ok(loss)) => reach(Stage::Committed(loss)),
        Some(Err(why)) => Step::Abandon(Abandoned { generation, why }),
    }
}
