//! Opens a member's log and state, and checks each and that they fit together. What fails is left
//! as it was found. All of it blocks.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use keelson_files::damage::{self, examine};
use keelson_grpc::raft as wire;

use super::record::Member;
use crate::disk::{self, DataDirectory, Identity, NextState, StateDirectory};
use crate::hub::Hub;
use crate::journal::Journal;
use crate::raft::Machine;

/// Why a member cannot start on its directory.
#[derive(Debug)]
pub enum Failure {
    /// Its state is damaged, and its log is intact and begins after `purged`.
    State {
        cause: String,
        identity: Identity,
        purged: Option<u64>,
    },
    /// It has lost entries or votes.
    Log {
        cause: String,
        remedy: Remedy,
    },
    /// The data is whole, and from before a restore or a recovery. It may hold what nobody else
    /// has, so it is not repaired.
    EarlierStore,
    Other(crate::Error),
}

/// What helps a member that has lost its log, and has no other member.
#[derive(Clone, Copy, Debug)]
pub enum Remedy {
    Mount,
    AcceptOldCopy,
    Salvage,
    Backup,
}

impl Failure {
    pub fn of_log(failure: damage::Failure<disk::Error>, remedy: Remedy) -> Self {
        match failure {
            damage::Failure::Damaged(error) => Self::Log {
                cause: error.to_string(),
                remedy,
            },
            damage::Failure::Inconclusive(error) => error.into(),
        }
    }
}

impl From<crate::Error> for Failure {
    fn from(error: crate::Error) -> Self {
        Self::Other(error)
    }
}

impl From<disk::Error> for Failure {
    fn from(error: disk::Error) -> Self {
        Self::Other(error.into())
    }
}

pub struct Data {
    pub journal: Journal,
    pub machine: Machine,
    pub instance: Option<u64>,
}

/// A state that has passed its own checks.
struct Candidate {
    machine: Machine,
    /// What the machine is opened on, unless the disk had no room for it. It is dropped after the
    /// machine.
    copy: Option<NextState>,
}

fn open_state(root: &Path, identity: &Identity, cache: u64) -> disk::Result<Candidate> {
    let mut states = StateDirectory::lock(DataDirectory::claim(root, identity)?, cache)?;
    let copy = states.open_copy()?;
    let storage = match &copy {
        Some(copy) => copy.storage.clone(),
        None => states.open_in_place()?,
    };
    Ok(Candidate {
        machine: Machine::with_storage(storage, Box::new(states), Arc::<Hub>::default())?,
        copy,
    })
}

pub fn open(
    root: &Path,
    identity: &Identity,
    recorded: Option<&Member>,
    cache: u64,
) -> Result<Data, Failure> {
    match open_once(root, identity, recorded, cache) {
        // sled hides the reads that fail during its recovery, so only a second copy shows that the
        // bytes are wrong.
        Err(Failure::State { .. }) => open_once(root, identity, recorded, cache),
        outcome => outcome,
    }
}

fn open_once(
    root: &Path,
    identity: &Identity,
    recorded: Option<&Member>,
    cache: u64,
) -> Result<Data, Failure> {
    // The state first: its lock keeps a second process away from the log too.
    let state = match examine(|| open_state(root, identity, cache)) {
        Ok(state) => Ok(state),
        Err(damage::Failure::Damaged(error)) => Err(error),
        Err(damage::Failure::Inconclusive(error)) => return Err(error.into()),
    };
    let directory = DataDirectory::claim(root, identity)?;
    let (log_path, state_path, instance) = (
        directory.log_path(),
        directory.current_state_path(),
        directory.instance(),
    );
    let remedy = if state.is_ok() {
        Remedy::Salvage
    } else {
        Remedy::Backup
    };
    let mut journal =
        examine(|| Journal::open(&log_path)).map_err(|failure| Failure::of_log(failure, remedy))?;
    if journal.has_been_used()
        && recorded.is_some_and(|member| member.is_of_another_store(identity, instance))
    {
        return Err(Failure::EarlierStore);
    }
    let recorded = recorded
        .filter(|member| member.member_id == identity.member_id && member.instance == instance);
    let applied = state
        .as_ref()
        .ok()
        .and_then(|state| state.machine.state().position.applied);
    if journal.is_empty() && (applied.is_some() || recorded.is_some_and(|member| member.term > 0)) {
        return Err(Failure::Log {
            cause: format!("{} has lost its files", log_path.display()),
            remedy,
        });
    }
    let term = journal.head().vote.map_or(0, |vote| vote.term);
    if let Some(member) = recorded.filter(|member| term < member.term) {
        let cause = format!(
            "{} is an old copy, of term {term}: this member was at term {}",
            root.display(),
            member.term
        );
        return Err(Failure::Log {
            cause,
            remedy: Remedy::AcceptOldCopy,
        });
    }
    let purged = journal.head().purged.map(|purged| purged.index);
    let damaged = |cause| Failure::State {
        cause,
        identity: identity.clone(),
        purged,
    };
    let state = state.map_err(|error| damaged(describe(&state_path, error)))?;
    if applied.map(|applied| applied.index) < purged {
        let what = "it is older than its last checkpoint";
        return Err(damaged(describe(
            &state_path,
            disk::Error::Damaged {
                path: PathBuf::new(),
                what,
            },
        )));
    }
    if let Some(copy) = &state.copy {
        state.machine.adopt_state(copy)?;
    }
    // Only now is it certain that no other state in the directory is needed.
    DataDirectory::open(root, identity)?;
    if let Some(applied) = applied {
        continue_from(&mut journal, applied, identity.member_id)?;
    }
    Ok(Data {
        journal,
        machine: state.machine,
        instance,
    })
}

/// sled does not say which of its files is at fault.
fn describe(state: &Path, error: disk::Error) -> String {
    let what = match error {
        disk::Error::Damaged { what, .. } => what.to_owned(),
        disk::Error::Engine { source, .. } => source.to_string(),
        error => error.to_string(),
    };
    format!(
        "{} (or a file beside it) is damaged: {what}",
        state.join("db").display()
    )
}

/// A state can be ahead of the log: it was copied, or entries were applied before they were synced
/// here. It holds only what is committed, so a log that lacks its last entry has nothing after it
/// that anybody needs.
fn continue_from(journal: &mut Journal, applied: wire::LogId, member_id: u64) -> disk::Result<()> {
    let own = journal
        .reader()
        .read(applied.index, applied.index + 1, 1)?
        .pop()
        .and_then(|entry| entry.log_id);
    if [own, journal.head().purged].contains(&Some(applied)) {
        return Ok(());
    }
    let is_behind = journal
        .head()
        .vote
        .is_none_or(|vote| vote.term < applied.term);
    // That term has had its leader, so this vote decides nothing.
    let vote = is_behind.then_some(wire::Vote {
        term: applied.term,
        node: member_id,
        committed: false,
    });
    let (committed, purged) = (Some(applied), Some(applied));
    journal.write(wire::JournalFrame {
        truncate_from: Some(0),
        vote,
        committed,
        purged,
        runs: Vec::new(),
    })
}
