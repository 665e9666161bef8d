//! The backups that every server keeps for itself, so that there is one when its store is damaged.
//!
//! They are numbered, and no clock decides which one goes. Each knows the store that it was taken
//! of. A restore and a recovery make another store, and the backups of earlier ones are never
//! deleted: they may have all that is left of the time in between.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::PathBuf;

use jiff::{SignedDuration, Timestamp};
use keelson_files::damage::Failure;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_membership::keys;
use keelson_terminal::{Error, Result};
use serde::{Deserialize, Serialize};

use super::archive::{self, Index};
use super::present::Present;
use super::workspace::{self, Workspace};
use super::{contents, take};

/// The newest so many stay.
const RECENT: usize = 3;
/// So do the newest two before those whose number is a multiple of this, which in a busy cluster
/// are a day apart.
const DAILY: u32 = 24;
const OLDER: usize = 2;
/// Together they take at most this part of the space that would be free without them.
const SHARE_OF_DISK: u64 = 10;
const TIME: &str = "%Y%m%d-%H%M%S";

#[derive(Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Settings {
    pub enabled: bool,
    pub every: SignedDuration,
    pub max_bytes: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            enabled: true,
            every: SignedDuration::from_hours(1),
            max_bytes: 1 << 30,
        }
    }
}

impl Settings {
    pub fn file(layout: &Layout) -> PathBuf {
        layout.configuration().join("local-backups.json")
    }

    pub fn load(layout: &Layout) -> Result<Self> {
        let file = Self::file(layout);
        if !file.exists() {
            return Ok(Self::default());
        }
        let read = serde_json::from_str(&files::text(&file)?);
        read.map_err(|error| {
            Error::file("read", &file, error.into())
                .hint("write it anew: keelson backup --local on")
        })
    }

    pub fn save(&self, layout: &Layout) -> Result<()> {
        files::write(
            &Self::file(layout),
            &serde_json::to_vec_pretty(self).expect("numbers are always JSON"),
            0o600,
        )
    }
}

pub fn directory(layout: &Layout) -> PathBuf {
    layout.state().join("local-backups")
}

#[derive(Default)]
pub struct Local {
    pub file: PathBuf,
    pub time: Timestamp,
    pub bytes: u64,
    /// None: it cannot be read just now.
    pub index: Option<Index>,
    number: u32,
}

/// The oldest first.
pub fn list(layout: &Layout) -> Result<Vec<Local>> {
    let read = |name: OsString| {
        let (number, time) = name
            .to_str()?
            .strip_prefix("local-")?
            .strip_suffix(".backup")?
            .split_once('-')?;
        let time = jiff::civil::DateTime::strptime(TIME, time)
            .ok()?
            .to_zoned(jiff::tz::TimeZone::UTC)
            .ok()?
            .timestamp();
        let file = directory(layout).join(&name);
        let bytes = match file.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            // One that cannot be read keeps its number.
            found => found.map_or(0, |found| found.len()),
        };
        Some(Local {
            number: number.parse().ok()?,
            time,
            bytes,
            index: Index::peek(&file),
            file,
        })
    };
    Ok(files::all_names(&directory(layout))?
        .into_iter()
        .filter_map(read)
        .collect())
}

/// Returns the local backups of the same store as the newest backup. If listing fails, the result
/// is empty and the next attempt reports why.
pub fn current(layout: &Layout) -> Vec<Local> {
    let mut all = list(layout).unwrap_or_default();
    let store = all.iter().rev().find_map(Local::store);
    all.retain(|backup| backup.store().is_some() && backup.store() == store);
    all
}

impl Local {
    pub fn store(&self) -> Option<u64> {
        self.index.as_ref().map(|index| index.store)
    }

    pub fn encryption_keys(&self) -> BTreeSet<String> {
        self.index
            .as_ref()
            .map(|index| index.encryption_keys.clone())
            .unwrap_or_default()
    }
}

/// Takes the next one, `anyway` or if it is due, and deletes those that it replaces. Returns its
/// file.
pub async fn update(layout: &Layout, anyway: bool) -> Result<Option<PathBuf>> {
    let (settings, directory) = (Settings::load(layout)?, directory(layout));
    if !settings.enabled {
        return Ok(None);
    }
    files::directory(&directory, 0o700)?;
    let _alone = files::lock(&directory)?;

    let (present, cluster) = (Present::confirmed(layout).await?, Cluster::demand(layout)?);
    let all = list(layout)?;
    let newest = all
        .iter()
        .rfind(|backup| backup.store() == Some(present.store));
    let newest = newest.filter(|newest| !anyway && archive::check(&newest.file).is_ok());
    // The middle of a rotation is not worth a backup of its own.
    let (credentials, is_rotating) = (
        take::credentials(layout)?,
        keys::load(layout)?.encryption.is_changing(),
    );
    let newest = newest
        .and_then(|newest| newest.index.as_ref())
        .filter(|it| is_rotating || it.credentials == credentials);
    // If it lies in the future, the clock has jumped.
    let is_recent = |newest: &Index| {
        (SignedDuration::ZERO..settings.every)
            .contains(&Timestamp::now().duration_since(newest.time))
    };
    if newest.is_some_and(is_recent) {
        return prune(layout, &settings, present.store, false).map(|()| None);
    }
    // Before the snapshot, so that a change in between is not taken for saved.
    let contents = contents::read(layout, &cluster)?;
    let fingerprint = present.fingerprint(&contents).await?;
    if newest.is_some_and(|newest| newest.fingerprint == fingerprint) {
        return prune(layout, &settings, present.store, false).map(|()| None);
    }
    let workspace = Workspace::in_state(
        layout,
        take::working_bytes(&present, 2) + 2 * contents.bytes,
    )?;
    drop(contents);
    let taken = take::take_in(workspace, layout, &present, None, fingerprint, None)
        .await?
        .verified()?;
    let bytes = taken
        .file
        .metadata()
        .map_err(|error| Error::file("read", &taken.file, error))?
        .len();
    if bytes > settings.max_bytes {
        let what = format!(
            "a backup takes {} KiB, which is more than local backups may take",
            bytes >> 10
        );
        return Err(
            Error::new(what).hint("allow more: keelson backup --local on --local-size SIZE")
        );
    }
    workspace::require_room(&directory, bytes)?;
    // Their disk may have been mounted meanwhile. With too low a number this one would count as the
    // oldest, and go.
    let number = list(layout)?
        .last()
        .map_or(0, |last| last.number)
        .saturating_add(1);
    let file = directory.join(format!(
        "local-{number:08}-{}.backup",
        taken.index.time.strftime(TIME)
    ));
    files::copy(&taken.file, &file, 0o600)?;
    drop(taken);
    prune(layout, &settings, present.store, true).map(|()| Some(file))
}

/// The newest one of this store is known to be good. `is_thorough` reads the others too.
fn prune(layout: &Layout, settings: &Settings, store: u64, is_thorough: bool) -> Result<()> {
    let mut own = list(layout)?;
    own.retain(|backup| backup.store().is_none_or(|its| its == store));
    let (whole, damaged) = classify(own, |backup| {
        if is_thorough {
            archive::check(&backup.file)
        } else {
            Ok(())
        }
    });
    let taken: u64 = whole
        .iter()
        .chain(&damaged)
        .map(|backup| backup.bytes)
        .sum();
    let limit = settings
        .max_bytes
        .min(workspace::free_bytes(&directory(layout)).saturating_add(taken) / SHARE_OF_DISK);
    let encryption = keys::load(layout)?.encryption;
    let erases = encryption.keys().0.is_some()
        && !encryption.is_changing()
        && keys::users_configuration(&Cluster::demand(layout)?).is_none();
    let gone: Vec<&Local> = surplus(&whole, limit, erases)
        .into_iter()
        .chain(&damaged)
        .collect();
    gone.iter()
        .try_for_each(|backup| files::remove(&backup.file))
}

/// Returns the intact backups, and the damaged backups that are older than an intact one. The rest
/// are left alone.
fn classify(
    backups: Vec<Local>,
    check: impl Fn(&Local) -> Result<(), Failure<std::io::Error>>,
) -> (Vec<Local>, Vec<Local>) {
    let (mut whole, mut damaged) = (Vec::new(), Vec::new());
    for backup in backups {
        match check(&backup) {
            Ok(()) if backup.index.is_some() => whole.push(backup),
            Err(Failure::Damaged(_)) => damaged.push(backup),
            _ => {}
        }
    }
    damaged.retain(|backup| {
        whole
            .last()
            .is_some_and(|newest| newest.number > backup.number)
    });
    (whole, damaged)
}

/// Returns the backups to delete; `backups` must be ordered oldest first. With `erases`, no backup
/// is kept that has an encryption key or a plain Secret that the newest lacks.
fn surplus(backups: &[Local], limit: u64, erases: bool) -> Vec<&Local> {
    let Some((newest, earlier)) = backups.split_last() else {
        return Vec::new();
    };
    let (mut kept, mut bytes, mut surplus) = (1, newest.bytes, Vec::new());
    for backup in earlier.iter().rev() {
        let is_wanted =
            kept < RECENT || (kept < RECENT + OLDER && backup.number.is_multiple_of(DAILY));
        let is_erased = erases
            && !backup
                .encryption_keys()
                .is_subset(&newest.encryption_keys());
        if is_wanted && !is_erased && bytes + backup.bytes <= limit {
            (kept, bytes) = (kept + 1, bytes + backup.bytes);
        } else {
            surplus.push(backup);
        }
    }
    surplus
}

/// For `keelson backup`.
pub fn describe(layout: &Layout, settings: &Settings) -> Result<Vec<String>> {
    let (directory, all) = (directory(layout), list(layout)?);
    let mut lines = vec![match settings.enabled {
        true => format!(
            "Local backups: every {:#} if something has changed, in at most {} MiB of {}",
            settings.every,
            settings.max_bytes.div_ceil(1 << 20),
            directory.display()
        ),
        false => "Local backups are off. To turn them on: keelson backup --local on".to_owned(),
    }];
    let store = all.iter().rev().find_map(Local::store);
    for backup in &all {
        let note = match backup.store() {
            None => match archive::check(&backup.file) {
                Ok(()) => String::new(),
                Err(Failure::Damaged(_)) => "  damaged".to_owned(),
                Err(Failure::Inconclusive(error)) => format!("  cannot be read: {error}"),
            },
            its if its != store => {
                "  from before a restore or recovery; it stays until you delete it".to_owned()
            }
            _ => String::new(),
        };
        lines.push(format!(
            "  {}  {} KiB  {}{note}",
            backup.file.display(),
            backup.bytes >> 10,
            age(backup.time)
        ));
    }
    Ok(lines)
}

/// Such as "3h5m ago".
pub fn age(time: Timestamp) -> String {
    match Timestamp::now().duration_since(time).as_secs() {
        ..0 => format!("at {time:.0}, which by this clock is still to come"),
        seconds => format!(
            "{} ago",
            keelson_formats::durations::human_duration(seconds)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(number: u32, key: &str) -> Local {
        let index = Index {
            encryption_keys: [key.to_owned()].into(),
            ..Index::default()
        };
        Local {
            number,
            bytes: 10,
            index: Some(index),
            ..Local::default()
        }
    }

    fn kept(mut backups: Vec<Local>, limit: u64, erases: bool) -> Vec<Local> {
        let gone: Vec<u32> = surplus(&backups, limit, erases)
            .iter()
            .map(|backup| backup.number)
            .collect();
        backups.retain(|backup| !gone.contains(&backup.number));
        backups
    }

    fn numbers(backups: &[Local]) -> Vec<u32> {
        backups.iter().map(|backup| backup.number).collect()
    }

    #[test]
    fn what_cannot_be_read_is_not_taken_for_absent() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        let make_unreadable =
            |path: &PathBuf| std::os::unix::fs::symlink(path, path).expect("a link to itself");
        files::directory(&directory(&layout), 0o700)?;
        make_unreadable(&directory(&layout).join("local-00000007-20300101-000000.backup"));
        assert_eq!(numbers(&list(&layout)?), [7]);
        files::remove(&directory(&layout))?;
        assert!(list(&layout)?.is_empty());
        make_unreadable(&directory(&layout));
        assert!(list(&layout).is_err());
        Ok(())
    }

    #[test]
    fn the_newest_stay_and_two_older_ones_as_far_as_they_fit() {
        for (limit, expected) in [
            (1000, &[72, 96, 98, 99, 100][..]),
            (25, &[99, 100]),
            (0, &[100]),
        ] {
            let mut backups = Vec::new();
            for number in 1..=100 {
                backups.push(backup(number, "a"));
                backups = kept(backups, limit, true);
            }
            assert_eq!(numbers(&backups), expected);
        }
    }

    #[test]
    fn only_damage_with_a_whole_backup_after_it_is_deleted() {
        let mut backups: Vec<Local> = (1..=5).map(|number| backup(number, "a")).collect();
        backups[2].index = None;
        let (whole, damaged) = classify(backups, |backup| match backup.number {
            1 | 5 => Err(Failure::Damaged(ErrorKind::InvalidData.into())),
            2 => Err(Failure::Inconclusive(ErrorKind::OutOfMemory.into())),
            _ => Ok(()),
        });
        assert_eq!((numbers(&whole), numbers(&damaged)), (vec![4], vec![1]));
    }

    #[test]
    fn no_backup_keeps_what_a_rotation_has_erased() {
        let backups = || {
            vec![
                backup(24, "plain"),
                backup(25, "old"),
                backup(26, "new"),
                backup(27, "new"),
            ]
        };
        assert_eq!(numbers(&kept(backups(), 1000, true)), [26, 27]);
        assert_eq!(numbers(&kept(backups(), 1000, false)), [24, 25, 26, 27]);
    }
}
