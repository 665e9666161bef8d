//! What was last seen of a volume's backups, as its PersistentVolume stores it.
//!
//! Neither tenants nor nodes can write this annotation. The order of the entries says which is the
//! newest, so a clock that jumps cannot make an earlier backup stand for a later one.

use jiff::Timestamp;
use keelson_objects::meta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::storage::backups::{LAST_BACKUP, READ_BACK};

/// On a volume: its [`Ledger`], as JSON.
pub const LEDGER: &str = "keelson.dev/backup-ledger";
const MAX_ENTRIES: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Ledger {
    /// The UID of the volume. A volume that is restored from a backup inherits the annotation,
    /// which then does not count.
    volume_uid: String,
    /// The last whole backup in each place, the newest first. Scheduled backups and others have
    /// separate entries.
    pub saved: Vec<Saved>,
    /// The last attempt, if it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

/// A destination of backups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Place {
    /// A directory, or `s3://BUCKET/PREFIX`.
    pub location: String,
    /// The server that has the directory. Another server may have other files at the same path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
}

/// One whole backup of the volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Saved {
    /// This is `None` for a backup of an earlier release, which recorded only the time.
    pub place: Option<Place>,
    pub is_scheduled: bool,
    /// The name of the backup's file.
    pub file: String,
    pub repository: String,
    pub snapshot: String,
    pub taken: Timestamp,
    /// When the destination was last checked for this backup.
    pub seen: Option<Timestamp>,
    /// The time since which all data of this very backup has been read back.
    pub read_back: Option<Timestamp>,
    /// The nodes whose volumes are on the same disk as the backup.
    pub same_disk_nodes: Vec<String>,
    pub fingerprint: Fingerprint,
    /// What the last check did not find. A later check clears it, as when a disk is mounted again.
    pub missing: Option<String>,
    /// The damage that was found. Only a successful verification clears it.
    pub damage: Option<String>,
}

/// The files of a backup as they were when it was known to be whole. What could not be read is
/// `None`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Fingerprint {
    pub file_bytes: Option<u64>,
    pub file_sha256: Option<String>,
    /// A digest of the names of the repository's index files. Pruning changes it, and losing a pack
    /// does not.
    pub index_digest: Option<String>,
    pub pack_bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    pub place: Place,
    pub is_scheduled: bool,
    pub time: Timestamp,
    pub error: String,
}

impl Saved {
    pub fn is_sound(&self) -> bool {
        self.missing.is_none() && self.damage.is_none()
    }

    pub fn is_at(&self, location: &str) -> bool {
        self.place
            .as_ref()
            .is_some_and(|place| place.location == location)
    }

    fn shares_entry_with(&self, other: &Saved) -> bool {
        self.place == other.place && self.is_scheduled == other.is_scheduled
    }
}

impl Ledger {
    /// Reads the ledger of a PersistentVolume. A later backup by a server of an earlier release
    /// becomes an entry without a place.
    pub fn of(volume: &Value) -> Ledger {
        let stored = meta::annotation(volume, LEDGER)
            .and_then(|text| serde_json::from_str::<Ledger>(text).ok());
        let mut ledger = stored
            .filter(|stored| stored.volume_uid == meta::uid(volume))
            .unwrap_or_default();
        ledger.volume_uid = meta::uid(volume).to_owned();
        let time_of =
            |key| meta::annotation(volume, key).and_then(|text| text.parse::<Timestamp>().ok());
        let is_unlisted = |taken: &Timestamp| {
            ledger
                .saved
                .iter()
                .all(|it| it.taken.as_second() < taken.as_second())
        };
        if let Some(taken) = time_of(LAST_BACKUP).filter(is_unlisted) {
            // That release leaves the time of an earlier backup's verification in place.
            let read_back = time_of(READ_BACK).filter(|time| *time >= taken);
            let later_failure = ledger.failure.take().filter(|failure| failure.time > taken);
            ledger.add_backup(Saved {
                taken,
                read_back,
                ..Saved::default()
            });
            ledger.failure = later_failure;
        }
        ledger
    }

    /// Returns the annotations that store the ledger, with those that earlier releases read. A null
    /// removes its annotation.
    pub fn annotations(&self) -> Value {
        let newest = self.saved.first();
        let text = |time: Timestamp| format!("{time:.0}");
        json!({
            LEDGER: json!(self).to_string(),
            LAST_BACKUP: newest.map(|newest| text(newest.taken)),
            READ_BACK: newest.filter(|newest| newest.is_sound()).and_then(|newest| newest.read_back).map(text),
        })
    }

    /// Records a new backup, which makes all earlier faults irrelevant.
    pub fn add_backup(&mut self, new: Saved) {
        self.saved
            .retain(|it| it.is_sound() && it.place.is_some() && !it.shares_entry_with(&new));
        self.failure = None;
        self.insert(0, new);
    }

    /// Records the result of reading all data of a backup, which need not be the newest one, or in
    /// its original place.
    pub fn add_verification(&mut self, read: Saved) {
        let location = read.place.as_ref().map_or("", |place| &place.location);
        if read.is_sound() {
            // The backup has been moved here.
            self.saved.retain(|it| {
                it.snapshot != read.snapshot || it.missing.is_none() || it.is_at(location)
            });
        } else {
            self.distrust_repository(location, &read.repository);
        }
        let is_same = |it: &&mut Saved| match it.place {
            Some(_) => it.is_at(location) && it.snapshot == read.snapshot,
            None => it.taken.as_second() == read.taken.as_second(),
        };
        if let Some(entry) = self.saved.iter_mut().find(is_same) {
            // A sound file of another name says nothing about the entry's own file, but damage is
            // in the data that they share.
            if entry.place.is_none() || entry.missing.is_some() {
                *entry = read;
            } else if entry.file == read.file && read.is_sound() {
                *entry = Saved {
                    place: entry.place.take(),
                    same_disk_nodes: entry.same_disk_nodes.clone(),
                    ..read
                };
            } else if !read.is_sound() {
                (entry.seen, entry.read_back, entry.damage) = (read.seen, None, read.damage);
            }
            return;
        }
        if self
            .saved
            .iter()
            .any(|it| it.shares_entry_with(&read) && it.taken >= read.taken)
        {
            return;
        }
        self.saved.retain(|it| !it.shares_entry_with(&read));
        let position = self
            .saved
            .iter()
            .position(|it| it.taken < read.taken)
            .unwrap_or(self.saved.len());
        self.insert(position, read);
    }

    /// Withdraws the verification of the backups in a repository in which damage was found, because
    /// they may share the damaged data.
    pub fn distrust_repository(&mut self, location: &str, repository: &str) {
        for entry in self
            .saved
            .iter_mut()
            .filter(|it| it.is_at(location) && it.repository == repository)
        {
            entry.read_back = None;
        }
    }

    /// Inserts an entry. Beyond the limit, the oldest one goes, unless it is the last scheduled
    /// backup.
    fn insert(&mut self, position: usize, entry: Saved) {
        self.saved.insert(position, entry);
        let last_scheduled = self.saved.iter().position(|it| it.is_scheduled);
        let oldest = (0..self.saved.len()).rfind(|index| Some(*index) != last_scheduled);
        if let Some(oldest) = oldest.filter(|_| self.saved.len() > MAX_ENTRIES) {
            self.saved.remove(oldest);
        }
    }
}
