//! Derives a claim's state from its volume's ledger.

use std::collections::HashMap;

use jiff::{SignedDuration, Timestamp};
use keelson_objects::meta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Volume;
use crate::backups::ledger::{Ledger, Place, Saved};
use crate::standby::Freshness;
use crate::storage::backups;
use crate::storage::backups::BACKUP;

/// A daily schedule has missed a backup after this time.
const OLD_AFTER: SignedDuration = SignedDuration::from_hours(48);

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum State {
    /// The claim has no volume.
    #[default]
    NoData,
    /// The claim or its namespace has opted out, or the claim ends with its pod.
    OptedOut,
    /// There is no backup, and a standby has a copy.
    StandbyOnly,
    /// All data of the last backup has been read back.
    Verified,
    /// The last backup was seen at its destination, and has not been read back.
    Saved,
    Never,
    /// No recent copy is on another disk than the volume.
    SameDisk,
    Old,
    /// An earlier release took the last backup, and did not record where it is.
    Unchecked,
    /// The last attempt has failed.
    Failed,
    Missing,
    Damaged,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// No backup is expected.
    #[default]
    None,
    Good,
    Warning,
    Error,
}

impl State {
    fn severity(self) -> Severity {
        match self {
            State::NoData | State::OptedOut | State::StandbyOnly => Severity::None,
            State::Verified | State::Saved => Severity::Good,
            State::Never | State::SameDisk | State::Old | State::Unchecked => Severity::Warning,
            State::Failed | State::Missing | State::Damaged => Severity::Error,
        }
    }
}

/// The state of one claim's backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    pub state: State,
    pub severity: Severity,
    /// The destination of the backup or of the failed attempt that the state is about.
    pub place: Option<Place>,
    /// Whether a schedule has taken that backup, or made that attempt.
    pub is_scheduled: bool,
    /// When the destination was last checked, or when the attempt failed.
    pub seen: Option<Timestamp>,
    /// When the backup was taken. After a failed attempt, this is the last whole one.
    pub taken: Option<Timestamp>,
    pub read_back: Option<Timestamp>,
    /// The name of the backup's file. See [`Report::redacted`].
    pub file: Option<String>,
    /// The error, or what is missing or damaged. See [`Report::redacted`].
    pub detail: Option<String>,
}

/// A report with the name of its claim.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClaimReport {
    pub namespace: String,
    pub name: String,
    #[serde(flatten)]
    pub report: Report,
}

impl ClaimReport {
    /// Returns the report of each claim, given all PersistentVolumes and Namespaces.
    pub fn of_all(
        claims: &[Value],
        volumes: &[Value],
        namespaces: &[Value],
        now: Timestamp,
    ) -> Vec<ClaimReport> {
        let [volumes, namespaces] = [volumes, namespaces]
            .map(|all| HashMap::<_, _>::from_iter(all.iter().map(|it| (meta::name(it), it))));
        let report = |claim: &Value| {
            let volume = claim["spec"]["volumeName"]
                .as_str()
                .and_then(|name| volumes.get(name).copied());
            let report = Report::of(
                claim,
                volume,
                namespaces.get(meta::namespace(claim)).copied(),
                now,
            );
            ClaimReport {
                namespace: meta::namespace(claim).to_owned(),
                name: meta::name(claim).to_owned(),
                report,
            }
        };
        claims.iter().map(report).collect()
    }
}

fn opts_out(object: &Value) -> bool {
    backups::opts_out(
        meta::label(object, BACKUP),
        meta::annotation(object, BACKUP),
    )
}

impl Report {
    /// Returns the state of a claim, given the volume that it names and its Namespace.
    ///
    /// A tenant writes the claim, so that can only opt out. The volume counts only if it names the
    /// claim in turn.
    pub fn of(
        claim: &Value,
        volume: Option<&Value>,
        namespace: Option<&Value>,
        now: Timestamp,
    ) -> Report {
        let is_ephemeral = meta::owner_references(claim)
            .iter()
            .any(|owner| owner["kind"] == "Pod");
        if is_ephemeral || opts_out(claim) || namespace.is_some_and(opts_out) {
            return Report::plain(State::OptedOut);
        }
        let Some(volume) =
            volume.filter(|volume| volume["spec"]["claimRef"]["uid"] == meta::uid(claim))
        else {
            return Report::plain(State::NoData);
        };
        let ledger = Ledger::of(volume);
        if let Some(faulty) = faulty_backup(&ledger) {
            let state = if faulty.missing.is_some() {
                State::Missing
            } else {
                State::Damaged
            };
            let detail = faulty.missing.clone().or(faulty.damage.clone());
            return Report {
                read_back: None,
                detail,
                ..Report::about(state, faulty)
            };
        }
        let newest = ledger.saved.iter().find(|it| it.is_sound());
        if let Some(failure) = &ledger.failure {
            return Report {
                place: Some(failure.place.clone()),
                is_scheduled: failure.is_scheduled,
                seen: Some(failure.time),
                taken: newest.map(|it| it.taken),
                read_back: newest.and_then(|it| it.read_back),
                detail: Some(failure.error.clone()),
                ..Report::plain(State::Failed)
            };
        }

        let volume = Volume::of_value(volume);
        let has_standby = volume.standby().is_some() && volume.freshness() != Freshness::Missing;
        let Some(newest) = newest else {
            return Report::plain(if has_standby {
                State::StandbyOnly
            } else {
                State::Never
            });
        };
        let is_recent = |saved: &Saved| now.duration_since(saved.taken) < OLD_AFTER;
        // A hand-made volume has no label with its node. It never moves, so its backups list no
        // node but its own.
        let is_own = |node: &String| volume.node.is_empty() || *node == volume.node;
        let is_on_other_disk =
            |saved: &Saved| saved.place.is_some() && !saved.same_disk_nodes.iter().any(is_own);
        let has_other_disk = ledger
            .saved
            .iter()
            .any(|it| it.is_sound() && is_recent(it) && is_on_other_disk(it));
        let state = match newest.read_back {
            _ if !is_recent(newest) => State::Old,
            _ if newest.place.is_none() => State::Unchecked,
            _ if !has_other_disk && !has_standby => State::SameDisk,
            Some(_) => State::Verified,
            None => State::Saved,
        };
        Report::about(state, newest)
    }

    /// Removes what only those may know who can read PersistentVolumes. An error or a file's name
    /// may mention other tenants.
    pub fn redacted(self) -> Report {
        Report {
            file: None,
            detail: None,
            ..self
        }
    }

    /// Returns true if a backup that somebody relies on is not good. A single backup that has
    /// failed has told its user so, and one that is gone may have been deleted on purpose, so these
    /// two are only warnings in `keelson status` and `keelson why`.
    pub fn needs_repair(&self) -> bool {
        self.state == State::Damaged || (self.severity == Severity::Error && self.is_scheduled)
    }

    /// Returns when the last backup was taken, unless that is known to be missing or damaged.
    pub fn last_whole_backup(&self) -> Option<Timestamp> {
        self.taken
            .filter(|_| !matches!(self.state, State::Missing | State::Damaged))
    }

    fn plain(state: State) -> Report {
        Report {
            state,
            severity: state.severity(),
            ..Report::default()
        }
    }

    fn about(state: State, saved: &Saved) -> Report {
        Report {
            place: saved.place.clone(),
            is_scheduled: saved.is_scheduled,
            seen: saved.seen,
            taken: Some(saved.taken),
            read_back: saved.read_back,
            file: saved.place.is_some().then(|| saved.file.clone()),
            ..Report::plain(state)
        }
    }
}

/// Returns the last scheduled backup or the last backup of all, if it is missing or damaged. Beside
/// a schedule, a single backup may be deleted or carried away.
fn faulty_backup(ledger: &Ledger) -> Option<&Saved> {
    let scheduled = ledger.saved.iter().find(|it| it.is_scheduled);
    let newest = ledger
        .saved
        .first()
        .filter(|it| it.missing.is_none() || scheduled.is_none());
    scheduled
        .into_iter()
        .chain(newest)
        .find(|it| !it.is_sound())
}
