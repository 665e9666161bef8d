//! Decides the next step of a rollout from what the machines report. Nothing here does I/O.
//!
//! Machines change in turns: a server or a witness alone, workers alone until one has run pods with
//! the change, and the other workers in batches. A failure turns the rollout back. A worker that is
//! off is left behind, and has its turn when it returns, even after the rollout's end.

mod succession;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use keelson_config::shared::OptOut;
use keelson_process::release::Release;
use serde::{Deserialize, Serialize};

use crate::machines::{GRACE, Machine};
use crate::package::{self, Package};
use crate::protocol::Report;

/// A machine that has been changed may be unhealthy for this long, or silent for as long as a slow
/// server takes to boot.
const FAULT_TIMEOUT: Duration = Duration::from_secs(3 * 60);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const TURN_TIMEOUT: Duration = Duration::from_secs(60 * 60);
/// The maximum length of a reason from a machine that is written to the store.
const MAX_REASON_CHARS: usize = 1000;

/// Why a machine holds up a rollout, or is passed over. The text continues a sentence that begins
/// with the machine's name.
#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Delay {
    #[error("has not been asked yet")]
    NotAsked,
    #[error("does not respond")]
    Silent,
    #[error("is busy")]
    Busy,
    #[error("is not healthy")]
    Unhealthy,
    #[error("has not finished its step in time")]
    TimedOut,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Upgrade {
        id: String,
        packages: Vec<Package>,
    },
    /// A change of the shared settings, from one revision to another.
    Settings {
        from: Option<String>,
        to: String,
    },
}

impl Change {
    pub fn packages(&self) -> &[Package] {
        match self {
            Change::Upgrade { packages, .. } => packages,
            Change::Settings { .. } => &[],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    Waiting,
    Changing,
    Done,
    /// The machine was passed over for this reason, and catches up when it can.
    Behind(String),
    Failed(String),
}

impl State {
    fn behind(delay: Delay) -> State {
        State::Behind(delay.to_string())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub machine: Machine,
    pub state: State,
    /// The last turn in which the machine had a part.
    turn: Option<i64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    pub change: Change,
    pub batch: usize,
    pub entries: Vec<Entry>,
    /// The number of the last turn. It is a revision of the store, so it grows across rollouts and
    /// restores.
    pub turn: i64,
    /// Why the rollout goes back, which it does as soon as the present turn has ended.
    pub failure: Option<String>,
    pub is_back: bool,
    pub is_finished: bool,
    /// What holds the rollout up, for people to read.
    pub waits_for: Option<String>,
    /// True once a worker with pods has passed its turn. Only then do workers change in batches.
    #[serde(default)]
    pub is_proven: bool,
    /// True if the rollout has at some time reached its end without a failure.
    #[serde(default)]
    pub was_complete: bool,
    /// The last change that had worked before this one. It is in force again when this one has gone
    /// back.
    #[serde(default)]
    pub earlier: Option<Box<Rollout>>,
    /// The IDs of upgrades that went back while a machine was away, which may still have one of
    /// them.
    #[serde(default)]
    pub abandoned: Vec<String>,
}

/// The reports of the machines that have responded, by name.
pub type Reports = BTreeMap<String, Report>;

fn shortened(reason: &str) -> String {
    reason.chars().take(MAX_REASON_CHARS).collect()
}

impl Rollout {
    pub fn new(change: Change, batch: usize, machines: Vec<Machine>) -> Rollout {
        let entries = machines
            .into_iter()
            .map(|machine| Entry {
                machine,
                state: State::Waiting,
                turn: None,
            })
            .collect();
        let (
            turn,
            failure,
            is_back,
            is_finished,
            waits_for,
            is_proven,
            was_complete,
            earlier,
            abandoned,
        ) = Default::default();
        Rollout {
            change,
            batch,
            entries,
            turn,
            failure,
            is_back,
            is_finished,
            waits_for,
            is_proven,
            was_complete,
            earlier,
            abandoned,
        }
    }

    fn is_upgrade(&self) -> bool {
        matches!(self.change, Change::Upgrade { .. })
    }

    pub fn changing(&self) -> impl Iterator<Item = &Machine> {
        self.entries
            .iter()
            .filter(|entry| entry.state == State::Changing)
            .map(|entry| &entry.machine)
    }

    pub fn has_turn(&self) -> bool {
        self.changing().next().is_some()
    }

    pub fn is_active(&self) -> bool {
        !self.is_finished || self.has_turn()
    }

    pub fn has_work(&self) -> bool {
        self.is_active()
            || self
                .entries
                .iter()
                .any(|entry| matches!(entry.state, State::Behind(_)))
    }

    /// Returns true if the rollout has gone back, and no machine has failed to go back.
    pub fn is_undone(&self) -> bool {
        self.is_back
            && !self.is_active()
            && !self
                .entries
                .iter()
                .any(|entry| matches!(entry.state, State::Failed(_)))
    }

    /// Returns the revision of the shared settings that machines are to have.
    pub fn settings(&self) -> Option<&String> {
        match &self.change {
            Change::Settings { from, .. } if self.is_back => from.as_ref(),
            Change::Settings { to, .. } => Some(to),
            Change::Upgrade { .. } => None,
        }
    }

    /// Makes the rollout go back, also after its end. If it has gone back already, machines that
    /// failed are tried again.
    pub fn cancel(&mut self) {
        self.failure
            .get_or_insert_with(|| "an administrator has asked for that".to_owned());
        self.is_finished = false;
        for entry in self
            .entries
            .iter_mut()
            .filter(|entry| matches!(entry.state, State::Failed(_)))
        {
            entry.state = State::Waiting;
        }
    }

    /// Marks all machines as pending, so that each is asked again. A restored store does not know
    /// what has become of them.
    pub fn forget_progress(&mut self) {
        let state = self.pending_state();
        self.entries
            .iter_mut()
            .for_each(|entry| entry.state = state.clone());
    }

    fn pending_state(&self) -> State {
        if self.is_finished {
            State::behind(Delay::NotAsked)
        } else {
            State::Waiting
        }
    }

    /// Updates the entries to the cluster's present machines. A machine that joins after an upgrade
    /// keeps the version that it was given.
    pub fn update_machines(&mut self, machines: &[Machine]) {
        self.earlier
            .iter_mut()
            .for_each(|earlier| earlier.update_machines(machines));
        let mut known: BTreeMap<_, _> = self
            .entries
            .drain(..)
            .map(|it| (it.machine.name.clone(), it))
            .collect();
        for machine in machines.iter().cloned() {
            let may_differ = |old: &Entry| !self.is_upgrade() && old.machine.epoch != machine.epoch;
            let entry = match known.remove(&machine.name) {
                Some(old) if old.state == State::Done && may_differ(&old) => Entry {
                    machine,
                    state: State::behind(Delay::NotAsked),
                    ..old
                },
                Some(old) => Entry { machine, ..old },
                None if self.is_upgrade() && self.is_finished => continue,
                None => Entry {
                    machine,
                    state: self.pending_state(),
                    turn: None,
                },
            };
            self.entries.push(entry);
        }
    }

    /// Returns the indices of the machines that have yet to change, in their order.
    fn pending(&self) -> Vec<usize> {
        let is_pending = |index: &usize| match self.entries[*index].state {
            State::Waiting => true,
            State::Behind(_) => self.is_finished,
            _ => false,
        };
        let mut indices: Vec<usize> = (0..self.entries.len()).filter(is_pending).collect();
        // No node may be newer than its servers. Settings go back on the servers first, which may
        // be what brings the API back.
        if self.is_back && self.is_upgrade() {
            indices.reverse();
        }
        if !self.is_finished {
            indices.truncate(self.batch);
        }
        indices
    }

    /// Returns true if the next turn depends on this machine's health.
    fn is_watched(&self, entry: &Entry) -> bool {
        entry.machine.is_voter() || !self.is_finished && entry.turn == Some(self.turn)
    }

    /// Returns the machines whose reports the next step needs.
    pub fn to_ask(&self) -> Vec<Machine> {
        if self.has_turn() {
            return self.changing().cloned().collect();
        }
        let watched = self.entries.iter().filter(|entry| self.is_watched(entry));
        let pending = self
            .pending()
            .into_iter()
            .map(|index| &self.entries[index])
            .filter(|it| !self.is_watched(it));
        watched
            .chain(pending)
            .map(|entry| entry.machine.clone())
            .collect()
    }

    /// Advances the rollout by one step. `stalled` is the time since it last made progress, and
    /// `revision` is the store's revision at which it was read.
    pub fn step(&mut self, reports: &Reports, stalled: Duration, revision: i64) {
        self.waits_for = None;
        if self.has_turn() {
            self.follow_turn(reports, stalled);
        } else if self.failure.is_some() && !self.is_back {
            (self.is_back, self.is_proven) = (true, false);
            self.forget_progress();
        } else {
            self.begin_turn(reports, stalled, revision);
        }
    }

    /// Records the failure that turns the rollout back. After the rollout's end it does nothing: a
    /// machine that fails while it catches up does not take the others back with it.
    fn fail(&mut self, reason: String) {
        if !self.is_finished {
            self.failure.get_or_insert(shortened(&reason));
        }
    }

    fn follow_turn(&mut self, reports: &Reports, stalled: Duration) {
        for index in 0..self.entries.len() {
            let Entry {
                machine,
                state: State::Changing,
                ..
            } = &self.entries[index]
            else {
                continue;
            };
            let (name, is_worker) = (machine.name.clone(), !machine.is_voter());
            let state = match reports.get(&name) {
                Some(
                    report @ Report {
                        is_busy: false,
                        last_outcome: outcome,
                        ..
                    },
                ) if outcome.turn == self.turn => {
                    self.is_proven |= is_worker && outcome.error.is_none() && !outcome.had_no_pods;
                    match &outcome.error {
                        Some(error) => State::Failed(shortened(error)),
                        // The machine has removed an abandoned upgrade that was installed on top of
                        // this one, and so needs another turn.
                        None if self.is_back && self.is_upgrade() && !self.is_reached(report) => {
                            self.entries[index].state = self.pending_state();
                            continue;
                        }
                        None => State::Done,
                    }
                }
                Some(_) if stalled > TURN_TIMEOUT => State::behind(Delay::TimedOut),
                Some(_) => continue,
                None if stalled > SILENCE_TIMEOUT => State::behind(Delay::Silent),
                None => continue,
            };
            match &state {
                State::Failed(error) => self.fail(format!("{name} has failed: {error}")),
                State::Behind(reason) => self.fail(format!("{name} {reason}")),
                _ => {}
            }
            self.entries[index].state = state;
        }
    }

    fn begin_turn(&mut self, reports: &Reports, stalled: Duration, revision: i64) {
        let mut next = Vec::new();
        for index in self.pending() {
            let machine = &self.entries[index].machine;
            match self.state_without_a_turn(machine, reports.get(&machine.name), stalled) {
                Some(State::Waiting) => return,
                Some(state) => self.entries[index].state = state,
                None => next.push(index),
            }
        }
        let is_voter = |index: &usize| self.entries[*index].machine.is_voter();
        let workers = next.iter().take_while(|index| !is_voter(index)).count();
        next.truncate(if self.is_proven {
            workers.clamp(1, self.batch)
        } else {
            1
        });
        let needs_servers = next.iter().any(is_voter) || !self.is_finished && !self.is_back;
        if needs_servers && !self.check_health(reports, stalled) {
            return;
        }
        for index in &next {
            (self.entries[*index].state, self.entries[*index].turn) =
                (State::Changing, Some(revision));
            self.turn = revision;
        }
        self.is_finished |= next.is_empty() && self.pending().is_empty();
        self.was_complete |= self.is_finished && !self.is_back;
    }

    /// Returns the new state of a pending machine that needs no turn, or cannot have one now.
    fn state_without_a_turn(
        &self,
        machine: &Machine,
        report: Option<&Report>,
        stalled: Duration,
    ) -> Option<State> {
        // Going forward, the rollout waits for a server, so that no worker gets ahead of it.
        let can_skip = !machine.is_voter() || self.is_back || self.is_finished;
        let has_time = !self.is_finished && stalled < GRACE;
        let skip = |delay| {
            can_skip.then(|| {
                if has_time {
                    State::Waiting
                } else {
                    State::behind(delay)
                }
            })
        };
        let Some(report) = report else {
            return skip(Delay::Silent);
        };
        if report.is_busy {
            return skip(Delay::Busy);
        }
        if self.is_reached(report) {
            return Some(State::Done);
        }
        if let Some(obstacle) = self.obstacle(report) {
            return Some(State::Behind(shortened(&obstacle)));
        }
        report
            .fault
            .as_ref()
            .filter(|_| !self.is_back)
            .and_then(|_| skip(Delay::Unhealthy))
    }

    pub fn is_reached(&self, report: &Report) -> bool {
        let Change::Upgrade { id, packages } = &self.change else {
            return report.settings.as_ref() == self.settings();
        };
        if self.is_back {
            return report
                .upgrade
                .as_ref()
                .is_none_or(|(upgrade, _)| upgrade != id && !self.abandoned.contains(upgrade));
        }
        let installed = report.upgrade.as_ref().filter(|(upgrade, _)| upgrade == id);
        let is_this_version = |package: &Package| match &report.commit {
            Some(commit) => package.version.ends_with(commit),
            None => package.version == report.version,
        };
        let was_upgraded_by_hand =
            self.obstacle(report).is_some() && packages.iter().any(is_this_version);
        was_upgraded_by_hand || installed.is_some_and(|(_, is_complete)| *is_complete)
    }

    /// Returns why the change is not for this machine, as the rest of a sentence that begins with
    /// its name.
    pub fn obstacle(&self, report: &Report) -> Option<String> {
        let Change::Upgrade { packages, .. } = &self.change else {
            return report.declined.get(&OptOut::Settings).cloned();
        };
        let of_package = match package::choose(packages, &report.platform) {
            _ if self.is_back => None,
            Ok(package) if package::is_earlier(&package.version, &report.version) => {
                Some(format!("has the later version {}", report.version))
            }
            Ok(package) => {
                let releases =
                    Release::parse(&report.version).zip(Release::parse(&package.version));
                let step = releases.and_then(|(present, wanted)| present.step_between(wanted));
                step.map(|step| {
                    format!(
                        "has version {}, and must be upgraded to {step} first",
                        report.version
                    )
                })
            }
            Err(why) => Some(why),
        };
        report
            .declined
            .get(&OptOut::Upgrades)
            .cloned()
            .or(of_package)
    }

    /// Returns whether the next turn can begin. A machine that stays unhealthy after its change
    /// fails the rollout.
    fn check_health(&mut self, reports: &Reports, stalled: Duration) -> bool {
        // Nothing may keep settings from being undone. An upgrade goes back if that does not cost
        // the store its quorum.
        let counts = |entry: &&Entry| match self.is_back {
            true => self.is_upgrade() && entry.machine.is_voter(),
            false => self.is_watched(entry),
        };
        let watched = || self.entries.iter().filter(counts);
        let report = |entry: &Entry| reports.get(&entry.machine.name);
        // A silent server comes first, because it may be why others are unhealthy.
        let silent = watched().find(|entry| report(entry).is_none_or(|report| report.is_busy));
        let faulty = watched()
            .filter(|_| !self.is_back)
            .find_map(|it| Some((it, report(it)?.fault.as_ref()?)));
        let (entry, problem, details, timeout) = match (silent, faulty) {
            (Some(entry), _) => (entry, Delay::Silent, String::new(), SILENCE_TIMEOUT),
            (None, Some((entry, fault))) => {
                (entry, Delay::Unhealthy, format!(": {fault}"), FAULT_TIMEOUT)
            }
            (None, None) => return true,
        };
        let (name, was_changed) = (entry.machine.name.clone(), entry.turn.is_some());
        if was_changed && stalled > timeout {
            self.fail(format!("{name} {problem} after its change{details}"));
        }
        self.waits_for = Some(format!("{name}, which {problem}"));
        false
    }
}
