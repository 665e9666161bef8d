//! Scheduled backups. A schedule belongs to the cluster: it lies in the store, and any server can
//! take its backups.
//!
//! [`record`] stores the schedules, [`Lock`] lets one server work on them at a time, [`writer`]
//! decides whether a server may write to a schedule's location, and [`run`] takes one backup.

mod lock;
pub mod record;
pub mod run;
mod secrets;
pub mod writer;

use std::path::PathBuf;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_formats::terminal::quoted;
use keelson_terminal::Result;
pub use lock::Lock;
use serde::{Deserialize, Serialize};

use crate::retention::{Name, PREFIX, Periods};
use crate::shelf::Shelf;
use crate::volumes;

const RETRY_PARTIAL: Duration = Duration::from_secs(15 * 60);
const MIN_GRACE: Duration = Duration::from_secs(20);
/// A backup that has been due for this long is a problem.
pub const OVERDUE: Duration = Duration::from_secs(15 * 60);

#[derive(Clone, Serialize, Deserialize)]
pub struct Schedule {
    /// The server on which the schedule was first set. The names of its files and repositories
    /// derive from it, whoever takes them. It is empty in a file of release 0.7.0.
    #[serde(default)]
    pub name: String,
    /// The secret of its [`volumes::Series`].
    #[serde(default)]
    pub secret: String,
    pub shelf: Shelf,
    pub every: SignedDuration,
    pub keep: u16,
    #[serde(default)]
    pub periods: Periods,
    pub passphrase: Option<String>,
    /// Where the passphrase came from, to be named in a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase_file: Option<PathBuf>,
    /// Somebody has chosen `--unencrypted`.
    #[serde(default)]
    pub is_unencrypted: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<volumes::Settings>,
    /// Somebody has chosen `--no-volumes`.
    #[serde(default)]
    pub is_without_volumes: bool,
    /// The mount point of the directory, on the server that takes the backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount_point: Option<PathBuf>,
    /// This server cannot open its [`secrets`], so its passphrase and its S3 keys are empty.
    #[serde(default)]
    pub is_locked: bool,
    #[serde(default)]
    pub state: State,
}

/// How a schedule's backups are going.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// The server that has last written to the location. The others let it go first.
    pub server: String,
    /// The ID of that server's store. A restore and a recovery make another store.
    pub store: u64,
    pub last_good: Option<Timestamp>,
    /// Set while the last backup is a partial one.
    pub partial: Option<Partial>,
    /// Why backups are not coming. It goes on from "the backups", as in "are failing: ...".
    pub problem: Option<String>,
    /// A command on another server waits for the next backup.
    pub is_requested: bool,
    /// After a restore, the time by which the original cluster would have written again if it still
    /// ran.
    pub waits_until: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Partial {
    pub time: Timestamp,
    pub flaw: String,
    pub is_repeated: bool,
}

/// Returns the time since `last`. If that lies in the future, the clock has jumped, and the
/// distance counts all the same.
pub fn time_since(last: Option<Timestamp>) -> Duration {
    Timestamp::now()
        .duration_since(last.unwrap_or_default())
        .unsigned_abs()
}

impl Schedule {
    /// Returns true if the next backup is due in the store with this ID.
    pub fn is_due(&self, store: u64) -> bool {
        let every = self.every.unsigned_abs();
        let has_time_come = match &self.state.partial {
            // A backup pauses pods, so only one is taken early, in case a node was just restarting.
            Some(partial) if !partial.is_repeated => {
                time_since(Some(partial.time)) >= every.min(RETRY_PARTIAL)
            }
            Some(partial) => time_since(Some(partial.time)) >= every,
            None => time_since(self.state.last_good) >= every,
        };
        has_time_come || self.state.is_requested || self.state.store != store
    }

    /// Returns how late a living cluster may begin a backup. Its other servers step in after half
    /// of that at most.
    pub fn grace(&self) -> Duration {
        self.every.unsigned_abs().clamp(MIN_GRACE, OVERDUE)
    }

    /// A backup with volumes may take until the next one would be due before it counts as late.
    pub fn time_to_copy(&self) -> Duration {
        self.volumes
            .map_or(Duration::ZERO, |_| self.every.unsigned_abs())
    }

    /// Returns what the names of its backups begin with. Several schedules may share a shelf.
    pub fn beginning(&self) -> String {
        format!("{PREFIX}{}_", self.name)
    }

    /// Returns the names of its backups, the oldest first.
    pub async fn taken(&self) -> Result<Vec<String>> {
        let names = self.shelf.names(&self.beginning()).await?;
        Ok(names
            .into_iter()
            .filter(|name| Name::parse(name).is_some())
            .collect())
    }

    /// Returns the command that sets this schedule again, and so makes the server on which it is
    /// typed take it over.
    pub fn command(&self) -> String {
        format!(
            "keelson backup {} --every {}",
            quoted(&self.shelf),
            format!("{:#}", self.every).replace(' ', "")
        )
    }

    /// Returns what is wrong, as words that go on from "the backups".
    pub fn problem(&self) -> Option<String> {
        let partial = || {
            Some(format!(
                "are partial: {}",
                self.state.partial.as_ref()?.flaw
            ))
        };
        self.state
            .problem
            .clone()
            .or_else(partial)
            .or_else(|| self.open_choices())
    }

    /// Release 0.7.0 left out the volumes and the encryption without being told to, so the owner of
    /// such a schedule has to choose.
    fn open_choices(&self) -> Option<String> {
        let mut open = Vec::new();
        if self.volumes.is_none() && !self.is_without_volumes {
            open.push(("have no volumes", "--volumes or --no-volumes"));
        }
        if self.passphrase.is_none() && !self.is_unencrypted {
            open.push((
                "hold the cluster's keys in the clear",
                "--passphrase-file FILE or --unencrypted",
            ));
        }
        let (faults, flags): (Vec<_>, Vec<_>) = open.into_iter().unzip();
        let (faults, flags) = (faults.join(" and "), flags.join(", and with "));
        (!faults.is_empty()).then(|| {
            format!(
                "{faults}: choose by typing `{}` with {flags}",
                self.command()
            )
        })
    }
}

/// Returns a line for each schedule whose directory may go with this server, for
/// `keelson node remove`.
pub fn notes_on_removal(schedules: &[Schedule], server: &str) -> Vec<String> {
    let is_affected =
        |it: &&Schedule| it.state.server == server && matches!(it.shelf, Shelf::Directory(_));
    let note = |it: &Schedule| {
        format!(
            "It took the scheduled backups to {}. They go on only if another server has that directory with its files; \
             `keelson backup` shows whether one has.",
            it.shelf
        )
    };
    schedules.iter().filter(is_affected).map(note).collect()
}
