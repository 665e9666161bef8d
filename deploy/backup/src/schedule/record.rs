//! The cluster's schedules, in a sealed key of the store. They are in every backup, and so come
//! back with a restore.
//!
//! Each server keeps a copy, which serves while the store is down and outlives a restore on the
//! same machine. `backups.json` is where release 0.7.0 has a server's schedule. It is imported from
//! there, and kept current for `keelson upgrade --back`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use jiff::{SignedDuration, Timestamp};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_machine::store::SealedKey;
use keelson_membership::{incarnation, keys};
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::secrets::Vault;
use super::{Schedule, State};
use crate::present::{Present, SCHEDULES};
use crate::retention::Periods;
use crate::server_key::{self, ServerKey};
use crate::{volumes, workspace};

const SEALED: SealedKey = SealedKey {
    key: SCHEDULES,
    what: "the schedules of backups",
};
const MAX_CONFLICTS: usize = 20;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub schedules: Vec<Schedule>,
    /// When a schedule was last set or turned off. It only grows, and tells which of two records is
    /// the later one.
    changed: Timestamp,
    /// The stamp of the file that was imported from each server, which a full disk may keep from
    /// being rewritten.
    imported: BTreeMap<String, Option<String>>,
}

/// The record as the store has it, with the schedules' secrets in the vault.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    record: Record,
    vault: Vault,
}

/// What this server knows.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct View {
    pub record: Record,
    /// The ID of the store from which the record was read.
    pub store: u64,
    /// The IDs of all stores that this machine has served. Each earlier one was stopped here for a
    /// restore or a recovery.
    pub served: BTreeSet<u64>,
    cluster: String,
}

pub fn view_file(layout: &Layout) -> PathBuf {
    workspace::state(layout).join("schedules.json")
}

/// Returns the file with the time of the last whole backup that this machine has taken on a
/// schedule.
pub fn last_file(layout: &Layout) -> PathBuf {
    workspace::state(layout).join("last")
}

/// Writes the [`last_file`], which also shows that this machine has had the schedule's directory.
pub fn note_last(layout: &Layout, last_good: Option<Timestamp>) {
    let text = last_good.map(|time| time.to_string()).unwrap_or_default();
    if let Err(error) = files::write(&last_file(layout), text.as_bytes(), 0o644) {
        tracing::warn!(%error, "the time of the last backup is not noted on this server");
    }
}

impl Record {
    pub fn find(&self, name: &str) -> Option<&Schedule> {
        self.schedules.iter().find(|schedule| schedule.name == name)
    }

    pub fn find_mut(&mut self, name: &str) -> Option<&mut Schedule> {
        self.schedules
            .iter_mut()
            .find(|schedule| schedule.name == name)
    }

    /// Replaces the schedule of this name. `None` turns it off.
    pub fn set(&mut self, name: &str, schedule: Option<Schedule>) {
        self.schedules.retain(|other| other.name != name);
        self.schedules.extend(schedule);
        self.schedules
            .sort_by(|one, other| one.name.cmp(&other.name));
        self.changed = Timestamp::now().max(self.changed + SignedDuration::from_micros(1));
    }
}

impl View {
    /// Returns what this server has last read from the store. It is empty on any other machine.
    pub fn cached(layout: &Layout) -> View {
        let is_own = |view: &View| {
            incarnation::cluster_id(layout)
                .ok()
                .is_none_or(|own| own == view.cluster)
        };
        files::json(&view_file(layout))
            .filter(is_own)
            .unwrap_or_default()
    }

    /// Reads the record from the store.
    pub async fn current(layout: &Layout) -> Result<View> {
        update(layout, |_| {}).await
    }

    /// Returns the schedules without their secrets and without writing anything, and from this
    /// server's copy if the store does not respond.
    pub async fn peek(layout: &Layout) -> Vec<Schedule> {
        let read = async {
            SEALED
                .read::<Stored>(layout, &keys::sealing_secret(layout)?)
                .await
        };
        let stored = read.await.ok().and_then(|(stored, _)| Some(stored?.record));
        let cached = View::cached(layout).record;
        stored
            .filter(|stored| stored.changed >= cached.changed)
            .unwrap_or(cached)
            .schedules
    }
}

/// Changes the record in the store, and brings this server's files up to date.
pub async fn update(layout: &Layout, change: impl Fn(&mut Record)) -> Result<View> {
    let (secret, store) = (
        keys::sealing_secret(layout)?,
        Present::confirmed(layout).await?.store,
    );
    let server = Cluster::demand(layout)?.node_names().remove(0);
    let own_keys = ServerKey::load(layout)?;
    for _ in 0..MAX_CONFLICTS {
        let mut view = View::cached(layout);
        let (stored, revision) = SEALED.read::<Stored>(layout, &secret).await?;
        let stored = stored.unwrap_or_default();
        let before = json!(stored);
        let Stored {
            record: mut stored,
            mut vault,
        } = stored;
        let known = if stored.changed == view.record.changed {
            &view.record.schedules[..]
        } else {
            &[]
        };
        vault.unlock(&mut stored.schedules, &own_keys, known);
        // Otherwise the store has gone back to before the schedule's last change.
        if stored.changed >= view.record.changed {
            view.record = stored;
        }
        let (stamp, own_file) = (
            files::stamp(&layout.backup_schedule()),
            read_own_file(layout),
        );
        if let Ok(Some(earlier)) = &own_file
            && earlier.name.is_empty()
            && view.record.imported.insert(server.clone(), stamp.clone()) != Some(stamp)
        {
            view.record.set(
                &server,
                Some(imported(layout, earlier.clone(), &server, store)?),
            );
        }
        change(&mut view.record);
        let mut record = view.record.clone();
        vault.lock(&mut record.schedules, &server, &own_keys);
        let stored = Stored { record, vault };
        if json!(stored) != before
            && SEALED
                .write(layout, &secret, &stored, revision)
                .await?
                .is_none()
        {
            continue;
        }
        (view.store, view.cluster) = (store, incarnation::cluster_id(layout)?);
        view.served.insert(store);
        // A full disk must not stop the backups, and the next reading writes the files.
        if let Err(error) = save(layout, &view, &server, own_file.is_ok()) {
            tracing::warn!(%error, "this server's copy of the schedules of backups is outdated");
        }
        return Ok(view);
    }
    Err(Error::new("the schedules of backups keep changing").hint("type the command again"))
}

/// Changes the state of one schedule, unless that has been turned off.
pub async fn update_state(
    layout: &Layout,
    name: &str,
    change: impl Fn(&mut State),
) -> Result<View> {
    update(layout, |record| {
        record
            .find_mut(name)
            .into_iter()
            .for_each(|schedule| change(&mut schedule.state))
    })
    .await
}

pub fn read_own_file(layout: &Layout) -> Result<Option<Schedule>> {
    let file = layout.backup_schedule();
    if !files::exists(&file)? {
        return Ok(None);
    }
    let unreadable = |error: serde_json::Error| {
        Error::file("read", &file, error.into())
            .hint("remove it, and see with `keelson backup` what is scheduled")
    };
    serde_json::from_str(&files::text(&file)?).map_err(unreadable)
}

/// Makes a schedule of release 0.7.0 the cluster's. It goes on with the same files and
/// repositories.
fn imported(layout: &Layout, earlier: Schedule, server: &str, store: u64) -> Result<Schedule> {
    let last_good = files::text(&last_file(layout))
        .ok()
        .and_then(|text| text.parse().ok());
    note_last(layout, last_good);
    Ok(Schedule {
        name: server.to_owned(),
        secret: volumes::server_secret(layout)?,
        periods: earlier.periods.at_least(Periods::DEFAULT),
        state: State {
            server: server.to_owned(),
            store,
            last_good,
            ..State::default()
        },
        ..earlier
    })
}

/// A `backups.json` that cannot be read is not removed, since it may have a schedule that nobody
/// has imported.
fn save(layout: &Layout, view: &View, server: &str, is_own_file_readable: bool) -> Result<()> {
    // The secrets that a restored key opens are in envelopes for this server by now.
    files::remove(&server_key::restored_file(layout))?;
    if view.record.changed == Timestamp::default() {
        return Ok(());
    }
    files::write(
        &view_file(layout),
        json!(view).to_string().as_bytes(),
        0o600,
    )?;
    match view
        .record
        .find(server)
        .filter(|own| own.state.server == server && !own.is_locked)
    {
        Some(own) => {
            let settings = json!(Schedule {
                state: State::default(),
                ..own.clone()
            });
            files::write(
                &layout.backup_schedule(),
                format!("{settings:#}").as_bytes(),
                0o600,
            )
        }
        None if is_own_file_readable => files::remove(&layout.backup_schedule()),
        None => Ok(()),
    }
}
