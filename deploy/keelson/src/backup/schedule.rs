//! Automatic backups. They are numbered, so that a clock that jumps never makes the newest look old.

use std::path::PathBuf;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use super::archive;
use super::shelf::Shelf;
use crate::cluster::Cluster;
use crate::error::{Error, Result, in_time};
use crate::layout::Layout;
use crate::{files, output};

const LOOK: Duration = Duration::from_secs(2);
const AFTER_FAILURE: Duration = Duration::from_secs(60);
const LONGEST: Duration = Duration::from_secs(2 * 3600);

#[derive(Serialize, Deserialize)]
pub struct Schedule {
    pub shelf: Shelf,
    pub every: SignedDuration,
    pub keep: u16,
    pub passphrase: Option<String>,
}

/// Holds the time of the last one that succeeded.
fn last_file(layout: &Layout) -> PathBuf {
    layout.state().join("backup/last")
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
    fn load(layout: &Layout) -> Result<Option<Self>> {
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
    async fn taken(&self, layout: &Layout) -> Result<Vec<String>> {
        let names = self.shelf.names(&beginning(layout)?).await?;
        Ok(names.into_iter().filter(|name| number(name).is_some()).collect())
    }

    /// Returns the new backup's name.
    async fn take(&self, layout: &Layout) -> Result<String> {
        let now = Timestamp::now();
        let backup = archive::take(layout, self.passphrase.as_deref()).await?;
        let before = self.taken(layout).await?;
        let next = before.last().and_then(|name| number(name)).unwrap_or(0).saturating_add(1);
        let name = format!("{}{next:08}_{}.backup", beginning(layout)?, now.strftime("%Y%m%dT%H%M%SZ"));
        self.shelf.put(&name, &backup.file).await?;
        files::write(&last_file(layout), now.to_string().as_bytes(), 0o644)?;
        for old in before.iter().rev().skip(usize::from(self.keep).saturating_sub(1)) {
            self.shelf.remove(old).await?;
        }
        Ok(name)
    }

    /// For how long the next one has been due. If the last one lies in the future, the clock has jumped.
    fn overdue(&self, layout: &Layout) -> SignedDuration {
        let last = files::text(&last_file(layout)).ok().and_then(|text| text.parse().ok());
        Timestamp::now().duration_since(last.unwrap_or_default()).abs().saturating_sub(self.every)
    }
}

const NONE: &str = "No automatic backups are taken. To begin: keelson backup DIRECTORY --every 6h";

pub async fn take_next(layout: &Layout) -> Result<()> {
    let schedule = Schedule::load(layout)?.ok_or_else(|| Error::new(NONE))?;
    let name = schedule.take(layout).await?;
    output::show(&format!("Saved {name} in {}.\n", schedule.shelf))
}

/// Fails if backups have stopped coming, so that monitoring can call it.
pub async fn show(layout: &Layout) -> Result<()> {
    let Some(schedule) = Schedule::load(layout)? else { return output::show(&format!("{NONE}\n")) };
    let Schedule { shelf, every, keep, .. } = &schedule;
    let names = schedule.taken(layout).await?;
    output::lines([format!("Every {every:#} to {shelf}, where the last {keep} stay:")].into_iter().chain(names))?;
    match schedule.overdue(layout) > SignedDuration::from_mins(15) {
        true => Err(Error::new("the next backup is overdue").hint("`keelson backup --now` takes it, or says why not")),
        false => Ok(()),
    }
}

/// The supervisor's part; never returns. A process of its own does the work, which may wait long for a disk.
pub async fn keep(layout: &Layout) {
    loop {
        tokio::time::sleep(LOOK).await;
        if Schedule::load(layout).is_ok_and(|schedule| schedule.is_none_or(|it| it.overdue(layout).is_negative())) {
            continue;
        }
        let mut command = tokio::process::Command::new("/proc/self/exe");
        command.args(["backup", "--now", "--root"]).arg(layout.root()).kill_on_drop(true);
        let outcome = in_time("take a backup", LONGEST, command.status()).await;
        if !outcome.as_ref().is_ok_and(std::process::ExitStatus::success) {
            tracing::error!(?outcome, "an automatic backup failed");
            tokio::time::sleep(AFTER_FAILURE).await;
        }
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
