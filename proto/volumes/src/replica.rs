//! Decides what a standby's agent accepts, reports and retires. Every `now` is a reading of the
//! standby's CLOCK_BOOTTIME.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::lineage::{Lineage, Order};
use crate::primary;
use crate::retired::Fate;
use crate::standby::{CURRENT_WITHIN, Failover, Freshness, GivenUp, Loss, Report, Stage, Verdict};
use crate::volume::{Volume, common_pair};

/// The version of a volume's data. Each update has a higher version, which the primary stores
/// beside its image before the update is committed. So a primary with a lower version than the
/// copy's has lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Version {
    generation: u64,
    update: u64,
}

impl Version {
    /// Returns the version with which a copy becomes the volume.
    pub fn first_of(generation: u64) -> Version {
        Version {
            generation,
            update: 0,
        }
    }

    /// Returns the version of an update that the standby has accepted. The volume's generation and
    /// the time put a restored copy, which begins without a version, above all that came before it.
    pub fn next(self, generation: u64, now: u64) -> Version {
        Version {
            generation: self.generation.max(generation),
            update: self.update.saturating_add(1).max(now),
        }
    }
}

/// What a primary says about the data that it sends.
#[derive(Clone, Debug, Default)]
pub struct Offer {
    pub version: Option<Version>,
    /// A primary of release 0.7.0 sends no lineage.
    pub lineage: Option<Lineage>,
}

/// Describes a complete standby copy, and is stored on disk beside it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub uid: String,
    pub pair: String,
    /// The generation of the primary that has sent the copy.
    pub generation: u64,
    /// A random ID that all copies of one point in time share.
    pub instant: u64,
    /// That point in time, in seconds since the epoch.
    pub time: i64,
    /// The generation of the move for which this was the last update.
    pub handover: Option<u64>,
    /// The generation of the last failover that the standby has agreed to.
    pub seal: Option<u64>,
    /// The version of the copy's data, or `None` if the primary is of an earlier release that keeps
    /// no versions.
    pub version: Option<Version>,
    pub lineage: Option<Lineage>,
    /// True if the primary has since offered data that lacks writes of this copy.
    #[serde(default)]
    pub is_ahead: bool,
}

/// Proves that the copy has all that the primary of this generation wrote before `at`. A proof is
/// kept only in memory, so a restart loses it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Proof {
    pub generation: u64,
    pub at: Duration,
    /// The same moment, in seconds since the epoch.
    pub time: i64,
}

/// What a node holds of one volume: a standby copy, the volume's own image, or both.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Holding {
    pub record: Option<Record>,
    pub proof: Option<Proof>,
    /// The generation with which the node got the volume's own image, if it has that image.
    pub image_generation: Option<u64>,
}

/// The right to update one copy, as the API server showed it when the session began.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Grant {
    pub name: String,
    pub uid: String,
    pub pair: String,
    pub generation: u64,
    /// The generation up to which failovers have happened or been abandoned. Seals up to it are
    /// void.
    pub settled: u64,
}

/// Returns a grant for each member if `caller` is the group's primary, `node` is its standby, and
/// `id` is that of their pair.
pub fn authorize(group: &[Volume], caller: &str, node: &str, id: &str) -> Option<Vec<Grant>> {
    primary::duty(group, caller)?;
    common_pair(group).filter(|pair| pair.node == node && pair.id == id)?;
    let settled = group.iter().map(Volume::settled_generation).max()?;
    let grant = |member: &Volume| Grant {
        name: member.name.clone(),
        uid: member.uid.clone(),
        pair: id.to_owned(),
        generation: member.generation(),
        settled,
    };
    Some(group.iter().map(grant).collect())
}

/// Why a standby accepts no update.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
pub enum Rejection {
    #[error("the node has an image of the volume that is not set aside")]
    HasImage,
    #[error("the copy is sealed for a failover")]
    Sealed,
    /// The caller must set [`Record::is_ahead`] after this rejection.
    #[error("the copy has later writes than the volume, and stays as it is")]
    Ahead,
}

/// Fails if the disk shows that the grant, or the primary's data, is outdated. The copy must stay
/// locked from this check until its last update.
pub fn accepts(grant: &Grant, offered: &Offer, holding: &Holding) -> Result<(), Rejection> {
    if holding.image_generation.is_some() {
        return Err(Rejection::HasImage);
    }
    let Some(record) = holding
        .record
        .as_ref()
        .filter(|record| record.uid == grant.uid)
    else {
        return Ok(());
    };
    let is_same_pair = record.pair == grant.pair;
    if is_same_pair && record.seal > Some(grant.settled) {
        return Err(Rejection::Sealed);
    }
    let has_later_version = match record.version.zip(offered.version) {
        Some((own, offered)) => own > offered,
        None => is_same_pair && record.generation > grant.generation,
    };
    let has_other_writes = record
        .lineage
        .as_ref()
        .zip(offered.lineage.as_ref())
        .is_some_and(|(own, it)| it.is_behind(own));
    if has_later_version || has_other_writes {
        Err(Rejection::Ahead)
    } else {
        Ok(())
    }
}

impl Grant {
    /// Returns the record that an update leaves.
    pub fn record(
        &self,
        Offer { version, lineage }: Offer,
        instant: u64,
        time: i64,
        handover: Option<u64>,
    ) -> Record {
        let (uid, pair) = (self.uid.clone(), self.pair.clone());
        Record {
            uid,
            pair,
            generation: self.generation,
            instant,
            time,
            handover,
            version,
            lineage,
            ..Record::default()
        }
    }
}

impl Record {
    /// Returns the record with which a primary keeps its image as a copy, when it has handed the
    /// volume over with this generation.
    pub fn after_handover(volume: &Volume, generation: u64, time: i64) -> Record {
        let (uid, pair) = (
            volume.uid.clone(),
            volume.pair.clone().map(|pair| pair.id).unwrap_or_default(),
        );
        let version = Some(Version::first_of(generation));
        Record {
            uid,
            pair,
            generation,
            instant: generation,
            time,
            version,
            ..Record::default()
        }
    }

    /// Returns the record, sealed for the failover with this generation. A seal never decreases,
    /// because a stale cache can show an earlier failover again.
    pub fn sealed(self, generation: u64) -> Record {
        Record {
            seal: self.seal.max(Some(generation)),
            ..self
        }
    }
}

impl Holding {
    /// Returns the record if the node has a whole copy of the volume, and no image is in its way.
    fn record_of(&self, volume: &Volume) -> Option<&Record> {
        self.record
            .as_ref()
            .filter(|record| record.uid == volume.uid && self.image_generation.is_none())
    }

    fn proof_of(&self, volume: &Volume) -> Option<Proof> {
        self.record_of(volume)
            .and(self.proof)
            .filter(|proof| proof.generation == volume.generation())
    }

    /// Returns for how long the primary may have written what the copy lacks, if that is known.
    pub fn lag(&self, volume: &Volume, now: Duration) -> Option<Duration> {
        now.checked_sub(self.proof_of(volume)?.at)
    }

    /// Returns the time up to which the copy has all writes, in seconds since the epoch.
    pub fn time(&self, volume: &Volume) -> Option<i64> {
        self.proof_of(volume)
            .map(|proof| proof.time)
            .or(self.record_of(volume).map(|record| record.time))
    }

    fn lacks_rollback(&self, volume: &Volume) -> bool {
        let rolled_back = volume
            .image
            .report
            .rolled_back
            .as_ref()
            .filter(|it| it.1 == volume.generation());
        let own = self
            .record_of(volume)
            .and_then(|record| record.lineage.as_ref());
        own.zip(rolled_back)
            .is_some_and(|(own, (rolled_back, _))| own.is_behind(rolled_back))
    }

    fn has_later_image(&self, volume: &Volume) -> bool {
        self.image_generation > Some(volume.generation())
    }
}

/// Returns the failover that waits for the standby's verdict, if `volume` is the leader of its
/// group.
pub fn awaited(volume: &Volume) -> Option<&Failover> {
    let decided = volume
        .report
        .as_ref()
        .and_then(|report| Some(report.verdict.as_ref()?.generation));
    let failover = volume.failover.as_ref().filter(|_| volume.is_leader())?;
    (failover.stage == Stage::Stopped && decided != Some(failover.generation)).then_some(failover)
}

/// Decides on an [`awaited`] failover, while no session runs. There is one holding for each member,
/// and `now` was read after the failover was seen. Each record must be [`Record::sealed`] on disk
/// before a consent is reported.
pub fn verdict(
    failover: &Failover,
    group: &[Volume],
    holdings: &[Holding],
    now: Duration,
) -> Verdict {
    let Failover {
        generation,
        max_loss,
        unused_for,
        ..
    } = *failover;
    let undoes_rollback = group
        .iter()
        .zip(holdings)
        .any(|(member, holding)| holding.lacks_rollback(member));
    let check = |loss: Loss| match (max_loss, loss.at_most) {
        (Some(_), _) if undoes_rollback => {
            Err("its standby's copy is from before its rollback".to_owned())
        }
        (Some(_), None) => Err("its standby does not know how old its copy is".to_owned()),
        (Some(limit), Some(lost)) if lost > limit => Err(format!(
            "the writes of up to {}s would be lost, and the limit is {limit:?}",
            lost.as_secs() + 1
        )),
        _ => Ok(loss),
    };
    let loss = loss(group, holdings, now, unused_for)
        .ok_or_else(|| "its standby has no whole copy".to_owned());
    Verdict {
        generation,
        max_loss,
        outcome: loss.and_then(check),
    }
}

/// Returns what a failover would lose, or `None` unless the node has copies of all members from one
/// point in time.
fn loss(
    group: &[Volume],
    holdings: &[Holding],
    now: Duration,
    unused_for: Duration,
) -> Option<Loss> {
    common_pair(group).filter(|_| group.len() == holdings.len())?;
    if group
        .iter()
        .zip(holdings)
        .all(|(member, holding)| holding.has_later_image(member))
    {
        // Generations count microseconds.
        return Some(Loss {
            since: (holdings[0].image_generation? / 1_000_000).cast_signed(),
            at_most: None,
        });
    }
    let instant = holdings[0].record.as_ref()?.instant;
    let (mut since, mut longest) = (i64::MAX, Some(Duration::ZERO));
    for (member, holding) in group.iter().zip(holdings) {
        holding
            .record_of(member)
            .filter(|record| record.instant == instant)?;
        since = since.min(holding.time(member)?);
        longest = longest
            .zip(holding.lag(member, now))
            .map(|(longest, lag)| longest.max(lag));
    }
    // The bound allows for a clock that is 10 % slow.
    let at_most = longest
        .map(|lag| lag.saturating_sub(unused_for))
        .map(|lost| lost + lost / 9);
    Some(Loss { since, at_most })
}

/// Returns what the volume's report should be.
pub fn report(volume: &Volume, holding: &Holding, now: Duration) -> Report {
    let freshness = match holding.time(volume) {
        _ if holding.has_later_image(volume) => Freshness::Ahead,
        _ if holding
            .record_of(volume)
            .is_some_and(|record| record.is_ahead) =>
        {
            Freshness::Ahead
        }
        None => Freshness::Missing,
        Some(_)
            if holding
                .lag(volume, now)
                .is_some_and(|lag| lag <= CURRENT_WITHIN) =>
        {
            Freshness::Current
        }
        Some(since) => Freshness::Behind { since },
    };
    // A rejection stands until the copy's state changes, as it does when updates arrive again.
    let earlier = volume
        .report
        .as_ref()
        .filter(|it| volume.failover.is_some() || it.freshness == freshness);
    let has_old_image = holding
        .image_generation
        .is_some_and(|generation| generation < volume.generation());
    let is_unconfirmed = volume.is_unconfirmed() && matches!(freshness, Freshness::Behind { .. });
    let verdict = earlier.and_then(|report| report.verdict.clone());
    let lacks_rollback = holding.lacks_rollback(volume);
    Report {
        freshness,
        has_old_image,
        is_unconfirmed,
        lacks_rollback,
        verdict,
        ..Report::default()
    }
}

/// Returns true if the copy with this record is the one to which the volume has been switched.
pub fn may_activate(volume: &Volume, node: &str, record: &Record) -> bool {
    volume.node == node
        && record.uid == volume.uid
        && [record.handover, record.seal].contains(&Some(volume.generation()))
}

/// Returns true if a copy that no volume refers to may be retired. A sealed or handed-over copy
/// stays in place, since a volume may have been switched to it.
pub fn may_retire(holding: &Holding) -> bool {
    holding.image_generation.is_some()
        || holding
            .record
            .as_ref()
            .is_none_or(|it| it.is_ahead || it.handover.or(it.seal).is_none())
}

/// Returns the volume's order to give up a standby, unless the volume has gone on without the
/// writes of the copy with this record, as one does that was created anew.
pub fn given_up(volume: &Volume, record: Option<&Record>) -> Option<GivenUp> {
    let lineages = record
        .and_then(|record| record.lineage.as_ref())
        .zip(volume.remembered());
    let order = lineages.map(|(own, remembered)| own.compare(&remembered.lineage));
    volume
        .given_up
        .clone()
        .filter(|_| !matches!(order, Some(Order::Diverged | Order::Unrelated)))
}

/// Returns the fate of a whole copy that no volume refers to. One that is newer than its volume is
/// never released.
pub fn fate(record: &Record, given_up: Option<&GivenUp>) -> Fate {
    let is_given_up = given_up.is_some_and(|given_up| given_up.pair == record.pair);
    if is_given_up && !record.is_ahead {
        Fate::Released
    } else {
        Fate::Kept
    }
}

/// Returns true if the primary's data is known to continue the copy with this record, so that
/// updates may overwrite that.
pub fn continues(grant: &Grant, offered: &Offer, record: &Record) -> bool {
    let has_same_primary = record
        .version
        .zip(offered.version)
        .is_none_or(|(own, it)| own.generation == it.generation);
    let by_lineage = record
        .lineage
        .as_ref()
        .zip(offered.lineage.as_ref())
        .map(|(own, it)| it.continues(own));
    record.uid == grant.uid && by_lineage.unwrap_or(has_same_primary)
}
