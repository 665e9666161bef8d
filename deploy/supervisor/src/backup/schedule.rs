//! Scheduled backups. They are numbered, so that a clock that jumps never makes the newest look old.

use std::path::PathBuf;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_cli::{Error, Result, output};
use serde::{Deserialize, Serialize};

use super::present::Present;
use super::shelf::Shelf;
use super::{take, workspace};
use crate::cluster::{Cluster, Layout};
use crate::files;

/// After so many deletions that fail, the others wait for the next backup.
const MAX_FAILED_DELETIONS: usize = 10;

#[derive(Serialize, Deserialize)]
pub struct Schedule {
    pub shelf: Shelf,
    pub every: SignedDuration,
    pub keep: u16,
    pub passphrase: Option<String>,
    /// Where the passphrase came from, to be named in a command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passphrase_file: Option<PathBuf>,
    /// Of the directory, when the schedule was set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount_point: Option<PathBuf>,
}

/// Holds the time of the last one that succeeded.
pub fn last_file(layout: &Layout) -> PathBuf {
    workspace::state(layout).join("last")
}

pub fn last(layout: &Layout) -> Option<Timestamp> {
    files::text(&last_file(layout)).ok()?.parse().ok()
}

/// If the last one lies in the future, the clock has jumped.
pub fn time_since(last: Option<Timestamp>) -> Duration {
    Timestamp::now().duration_since(last.unwrap_or_default()).unsigned_abs()
}

/// What the names of this server's backups begin with. Several servers may share a shelf.
fn beginning(layout: &Layout) -> Result<String> {
    Ok(format!("keelson_{}_", Cluster::demand(layout)?.node_names()[0]))
}

/// None for a file that is no automatic backup.
fn number(name: &str) -> Option<u32> {
    let parts: Vec<&str> = name.strip_suffix("Z.backup")?.split('_').collect();
    if let ["keelson", _node, number, _time] = parts[..] { number.parse().ok() } else { None }
}

impl Schedule {
    pub fn load(layout: &Layout) -> Result<Option<Self>> {
        let file = layout.backup_schedule();
        if !file.exists() {
            return Ok(None);
        }
        serde_json::from_str(&files::text(&file)?).map_err(|error| Error::file("read", &file, error.into()))
    }

    /// It counts only if its first backup succeeds.
    pub async fn begin(&self, layout: &Layout) -> Result<()> {
        self.take(layout).await?;
        let text = serde_json::to_vec_pretty(self).map_err(|error| Error::tried("keep the schedule", error))?;
        files::write(&layout.backup_schedule(), &text, 0o600)
    }

    /// The oldest first.
    pub async fn taken(&self, layout: &Layout) -> Result<Vec<String>> {
        self.refuse_unmounted()?;
        let names = self.shelf.names(&beginning(layout)?).await?;
        Ok(names.into_iter().filter(|name| number(name).is_some()).collect())
    }

    /// Backups in the empty mount point would die with this machine.
    fn refuse_unmounted(&self) -> Result<()> {
        match self.mount_point.as_ref().zip(self.shelf.mount_point()) {
            Some((then, now)) if *then != now && !now.starts_with(then) => {
                Err(Error::new(format!("{} is not mounted, and {} was on it", then.display(), self.shelf))
                    .hint("mount it; if the backups have moved, schedule them again"))
            }
            _ => Ok(()),
        }
    }

    /// Returns the new backup's name.
    async fn take(&self, layout: &Layout) -> Result<String> {
        let _alone = files::lock(&workspace::state(layout))?;
        let present = Present::confirmed(layout).await?;
        let beginning = beginning(layout)?;
        let before = self.taken(layout).await?;
        let backup = take::take(layout, &present, self.passphrase.as_deref()).await?.verified()?;
        let (next, time) =
            (before.last().and_then(|name| number(name)).unwrap_or(0).saturating_add(1), backup.index.time);
        let name = format!("{beginning}{next:08}_{}.backup", time.strftime("%Y%m%dT%H%M%SZ"));
        self.shelf.put(&name, &backup.file).await?;
        files::write(&last_file(layout), time.to_string().as_bytes(), 0o644)?;
        backup.warn_of_missing();
        let surplus = before.len().saturating_sub(usize::from(self.keep).saturating_sub(1));
        self.delete(&before[..surplus]).await;
        Ok(name)
    }

    /// A bucket may lock its objects, or let these keys write and not delete. The new backup is none the worse for it.
    async fn delete(&self, names: &[String]) {
        let mut errors = Vec::new();
        for name in names {
            errors.extend(self.shelf.remove(name).await.err());
            if errors.len() >= MAX_FAILED_DELETIONS {
                break;
            }
        }
        if let Some(error) = errors.first() {
            output::warn(format_args!("Warning: older backups stay, and are tried again after the next one: {error}"));
        }
    }
}

const NONE: &str = "No automatic backups are scheduled. To begin: keelson backup DIRECTORY --every 6h";

pub async fn take_next(layout: &Layout) -> Result<()> {
    let schedule = Schedule::load(layout)?.ok_or_else(|| Error::new(NONE))?;
    let name = schedule.take(layout).await?;
    output::show(&format!("Saved {name} in {}.\n", schedule.shelf))
}

/// Fails if the next one has been due for longer than `grace`.
pub async fn show(layout: &Layout, grace: Duration) -> Result<()> {
    let Some(schedule) = Schedule::load(layout)? else { return output::show(&format!("{NONE}\n")) };
    let Schedule { shelf, every, keep, .. } = &schedule;
    let names = schedule.taken(layout).await?;
    output::lines([format!("Every {every:#} to {shelf}, where the last {keep} stay:")].into_iter().chain(names))?;
    match time_since(last(layout)).saturating_sub(every.unsigned_abs()) > grace {
        true => Err(Error::new("the next backup is overdue").hint("`keelson backup --now` takes it, or says why not")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_automatic_backups_have_a_number_and_can_be_deleted() {
        assert_eq!(number("keelson_node-1_00000012_20300101T000000Z.backup"), Some(12));
        for other in ["keelson_node-1_00000012_20300101T000000Z.backup.kept", "keelson_node-1_12.backup", "Z.backup"] {
            assert_eq!(number(other), None, "{other}");
        }
    }
}
