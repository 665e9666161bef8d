//! A PersistentVolume as one typed value: its copies, their health, and what is being done to it.

use keelson_objects::meta;
use serde::Deserialize as _;
use serde_json::Value;

use crate::image::{self, Action, Fault, Outcome};
use crate::moves;
use crate::outdated::{Newer, REMEMBERED, Remembered, SURVEY, Survey};
use crate::reader::{Annotations, Reader};
use crate::sharing::Sharing;
use crate::standby::{
    ABANDONED, Abandoned, FAILOVER, Failover, Freshness, GIVEN_UP, GivenUp, MAX_MEMBERS, PAIR,
    Pair, REPORT, Report, SUPERSEDED, Stage, Superseded, UNPLACED,
};
use crate::storage::backups::RESTORING;
use crate::storage::directories;
use crate::table::{Activity, Phase, State};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Volume {
    pub name: String,
    pub uid: String,
    /// The name of the primary, which is the volume's own node.
    pub node: String,
    pub moves: moves::State,
    pub image: image::State,
    pub sharing: Option<Sharing>,
    pub is_restoring: bool,
    pub pair: Option<Pair>,
    /// The value of [`UNPLACED`].
    pub unplaced: Option<String>,
    pub report: Option<Report>,
    pub failover: Option<Failover>,
    pub abandoned: Option<Abandoned>,
    pub superseded: Option<Superseded>,
    pub given_up: Option<GivenUp>,
    pub remembered: Option<Remembered>,
    pub survey: Option<Survey>,
    /// The key of an annotation that cannot be parsed.
    pub unreadable: Option<&'static str>,
}

impl Volume {
    pub fn new(
        name: Option<&str>,
        uid: Option<&str>,
        node: Option<&str>,
        annotations: &Annotations,
    ) -> Volume {
        let [name, uid, node] = [name, uid, node].map(|text| text.unwrap_or_default().to_owned());
        let is_valid = |pair: &Pair| {
            pair.members.len() <= MAX_MEMBERS
                && pair.members.is_sorted_by(|one, next| one < next)
                && pair.members.contains(&name)
        };
        let mut reader = Reader::new(annotations);
        Volume {
            moves: moves::State::read(&mut reader),
            image: image::State::read(&mut reader),
            sharing: Sharing::read(&mut reader),
            is_restoring: reader.text(RESTORING).is_some(),
            pair: reader.valid(PAIR, is_valid),
            unplaced: reader.text(UNPLACED),
            report: reader.json(REPORT),
            failover: reader.json(FAILOVER),
            abandoned: reader.json(ABANDONED),
            superseded: reader.json(SUPERSEDED),
            given_up: reader.json(GIVEN_UP),
            remembered: reader.json(REMEMBERED),
            survey: reader.json(SURVEY),
            unreadable: reader.unreadable,
            name,
            uid,
            node,
        }
    }

    pub fn of_value(volume: &Value) -> Volume {
        let annotations =
            Annotations::deserialize(&volume["metadata"]["annotations"]).unwrap_or_default();
        let node = meta::label(volume, directories::NODE);
        Volume::new(
            Some(meta::name(volume)),
            Some(meta::uid(volume)),
            node,
            &annotations,
        )
    }

    /// Returns all states that the volume is in, with the one that matters most first.
    pub fn states(&self) -> impl Iterator<Item = State> + use<> {
        let preparing =
            |activity, applies: bool| applies.then_some(State::Busy(activity, Phase::Prepare));
        let failover = self.failover.as_ref().map(|failover| match failover.stage {
            Stage::Marked | Stage::Stopped => Phase::StopPods,
            Stage::Committed(_) => Phase::Commit,
        });
        let phase_of_operation = if self.image.outcome().is_some() {
            Phase::Commit
        } else {
            Phase::StopPods
        };
        let all = [
            self.unreadable.map(State::Unreadable),
            preparing(Activity::Restore, self.is_restoring),
            failover.map(|phase| State::Busy(Activity::FailOver, phase)),
            self.fault().map(|_| State::Lost),
            (self.freshness() == Freshness::Ahead).then_some(State::Behind),
            self.is_outdated().then_some(State::Outdated),
            (self.is_unconfirmed() || self.awaits_nodes()).then_some(State::Unconfirmed),
            self.operation()
                .map(|activity| State::Busy(activity, phase_of_operation)),
            self.moves
                .phase()
                .map(|phase| State::Busy(Activity::Move, phase)),
            preparing(Activity::Populate, self.image.source.is_some()),
            preparing(Activity::Grow, self.image.grow_to > self.image.report.grown),
            self.superseded
                .as_ref()
                .map(|_| State::Busy(Activity::FailOver, Phase::CleanUp)),
        ];
        all.into_iter().flatten()
    }

    /// Checks whether the activity may begin, and fails with the state that forbids it.
    pub fn may_begin(&self, activity: Activity) -> Result<(), State> {
        self.states()
            .find(|state| !state.allows(activity))
            .map_or(Ok(()), Err)
    }

    /// Checks whether an activity that has begun may continue. It has to wait or give up if another
    /// activity or a fault has overtaken it.
    pub fn may_go_on(&self, activity: Activity) -> Result<(), State> {
        let counts = |state: &State| match *state {
            State::Busy(other, phase) => other != activity && phase != Phase::Requested,
            _ => true,
        };
        self.states()
            .filter(counts)
            .find(|state| !state.allows(activity))
            .map_or(Ok(()), Err)
    }

    /// Fails if the write that turns this volume into `after` begins an activity that may not
    /// begin. The API server calls it.
    pub fn may_become(&self, after: &Volume) -> Result<(), State> {
        let id_of_move = |volume: &Volume| {
            volume
                .moves
                .current
                .as_ref()
                .map(|current| current.id.clone())
        };
        let id_of_pair = |volume: &Volume| volume.pair.as_ref().map(|pair| pair.id.clone());
        let is_new =
            |id: fn(&Volume) -> Option<String>| id(after).is_some() && id(after) != id(self);
        let begun = [
            is_new(id_of_move).then_some(Activity::Move),
            is_new(id_of_pair).then_some(Activity::Pair),
            (self.pair.is_some() && after.pair.is_none()).then_some(Activity::Unpair),
            after
                .operation()
                .filter(|_| after.image.operation != self.image.operation),
            (self.failover.is_none() && after.failover.is_some()).then_some(Activity::FailOver),
        ];
        let is_correction = self.unreadable.is_some() && after.unreadable != self.unreadable;
        begun
            .into_iter()
            .flatten()
            .filter(|_| !is_correction)
            .try_for_each(|activity| self.may_begin(activity))
    }

    /// Returns the state because of which no new pod gets the volume, if there is one.
    pub fn hold(&self) -> Option<State> {
        self.states().find(|state| state.holds_pods())
    }

    /// Returns which of a rollback and a conversion is under way.
    pub fn operation(&self) -> Option<Activity> {
        Some(match self.image.operation.as_ref()?.action {
            Action::RollBack { .. } => Activity::RollBack,
            Action::Convert { .. } => Activity::Convert,
        })
    }

    /// Returns what the present primary has found wrong with its copy.
    pub fn fault(&self) -> Option<Fault> {
        self.image
            .report
            .fault
            .filter(|(_, generation)| *generation == self.generation())
            .map(|(fault, _)| fault)
    }

    /// Returns the generation of the valid copy, which grows with each move and each failover.
    pub fn generation(&self) -> u64 {
        self.moves.generation()
    }

    /// Returns the generation up to which all failovers have either happened or been abandoned.
    pub fn settled_generation(&self) -> u64 {
        self.generation().max(
            self.abandoned
                .as_ref()
                .map_or(0, |abandoned| abandoned.generation),
        )
    }

    pub fn is_shared(&self) -> bool {
        self.sharing.is_some()
    }

    pub fn standby(&self) -> Option<&str> {
        self.pair.as_ref().map(|pair| pair.node.as_str())
    }

    /// Returns the names of the group's volumes, and none for a volume without a standby.
    pub fn members(&self) -> &[String] {
        self.pair.as_ref().map_or(&[], |pair| &pair.members)
    }

    pub fn is_leader(&self) -> bool {
        self.members().first() == Some(&self.name)
    }

    pub fn freshness(&self) -> Freshness {
        self.report
            .as_ref()
            .map_or(Freshness::Missing, |report| report.freshness)
    }

    /// Returns true if the cluster was restored, and the standby may have newer data.
    pub fn is_unconfirmed(&self) -> bool {
        self.pair.is_some()
            && self
                .report
                .as_ref()
                .is_some_and(|report| report.is_unconfirmed)
    }

    /// Returns what is remembered of the present primary.
    pub fn remembered(&self) -> Option<&Remembered> {
        self.remembered
            .as_ref()
            .filter(|it| it.generation == self.generation())
    }

    /// Returns a copy that is newer than the present primary's.
    pub fn newer_copy(&self) -> Option<&Newer> {
        self.survey
            .as_ref()
            .filter(|survey| survey.generation == self.generation())?
            .newer
            .as_ref()
    }

    /// Returns true if the standby has later writes than the volume, and the copy that sent them
    /// has not been found.
    pub fn should_follow_standby(&self) -> bool {
        self.freshness() == Freshness::Ahead
            && self.newer_copy().is_none_or(|newer| !newer.leads_standby)
    }

    pub fn is_outdated(&self) -> bool {
        self.newer_copy().is_some() || self.has_older_disk()
    }

    /// Returns true if the primary's copy lacks writes that the volume remembers.
    pub(crate) fn has_older_disk(&self) -> bool {
        self.remembered().is_some_and(|it| it.is_lost)
    }

    /// Returns true if the volume has failed over since a newer copy was found, which may be newer
    /// than the new primary too.
    pub(crate) fn has_switched_since_survey(&self) -> bool {
        self.survey
            .as_ref()
            .is_some_and(|survey| survey.newer.is_some() && survey.generation != self.generation())
    }

    /// Returns true if the primary no longer has a copy, and the volume has no standby.
    pub fn is_missing(&self) -> bool {
        self.remembered().is_some_and(|it| it.is_missing)
    }

    /// Returns true if the primary's copy is missing, or lacks writes that the volume remembers.
    pub fn has_lost_writes(&self) -> bool {
        self.has_older_disk() || self.is_missing()
    }

    /// Returns true if the cluster or the primary has gone back in time, and nodes have yet to say
    /// whether they have a newer copy.
    pub fn awaits_nodes(&self) -> bool {
        let Some(survey) = &self.survey else {
            return self.has_older_disk();
        };
        !survey.is_complete
            || (self.has_older_disk() && !survey.is_lost)
            || self.has_switched_since_survey()
    }

    /// Returns true if a switch accounts for a standby copy of this generation on the volume's own
    /// node: the node has yet to activate it, or is handing over. Any other is from a time that
    /// these objects have forgotten.
    pub fn explains_standby_at_home(&self, generation: u64) -> bool {
        generation <= self.generation()
            || self.moves.current.is_some()
            || self.moves.left_for().is_some()
    }

    /// Returns true if the standby may have writes that the primary has lost.
    pub fn depends_on_standby(&self) -> bool {
        let is_in_doubt = |state| matches!(state, State::Lost | State::Behind | State::Outdated);
        self.pair.is_some() && (self.is_unconfirmed() || self.states().any(is_in_doubt))
    }

    /// Returns the volume as it is after a move or a failover. If it goes to its standby, the two
    /// nodes change places.
    pub fn switched(&self, to: &str, arrival: moves::Arrival) -> Volume {
        let mut after = self.clone();
        if let Some(pair) = after.pair.as_mut().filter(|pair| pair.node == to) {
            pair.node.clone_from(&self.node);
            (after.report, after.unplaced) = (None, None);
        }
        if let Some(sharing) = &mut after.sharing {
            sharing.server = None;
        }
        if after.failover.take().is_some() {
            after.superseded = Some(Superseded {
                node: self.node.clone(),
                generation: arrival.generation,
            });
            if let Some(rollback) = &self.image.operation {
                let failure = Some(format!(
                    "it has failed over to {to}, and the snapshot is on {}",
                    self.node
                ));
                after.image.report.outcome = Some(Outcome {
                    id: rollback.id.clone(),
                    failure,
                });
            }
        }
        Volume {
            node: to.to_owned(),
            moves: moves::State {
                arrival: Some(arrival),
                ..Default::default()
            },
            ..after
        }
    }
}

/// Returns the pair if these are all of its members, in their order, and they agree on it and on
/// their primary.
pub fn common_pair(group: &[Volume]) -> Option<&Pair> {
    let leader = group.first()?;
    let agrees = |member: &Volume| member.pair == leader.pair && member.node == leader.node;
    let is_whole =
        group.iter().map(|member| &member.name).eq(leader.members()) && group.iter().all(agrees);
    leader
        .pair
        .as_ref()
        .filter(|pair| is_whole && pair.node != leader.node)
}

/// Returns a generation that no member has had. The time, in microseconds, also puts it above those
/// that a restore has forgotten.
pub fn next_generation(group: &[Volume], now: u64) -> u64 {
    group
        .iter()
        .map(|member| member.settled_generation().saturating_add(1))
        .fold(now, u64::max)
}
