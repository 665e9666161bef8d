//! Scheduled backups. They are numbered, so that a clock that jumps never makes the newest look old.

use std::path::PathBuf;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use keelson_cli::{Error, Result, output};
use keelson_supervisor::cluster::{Cluster, Layout};
use keelson_supervisor::{files, incarnation};
use serde::{Deserialize, Serialize};

use super::catalog::Catalog;
use super::objects::Objects;
use super::present::Present;
use super::retention::{self, Extent, Name, PREFIX, Periods};
use super::shelf::Shelf;
use super::volumes::{self, Contents, Series};
use super::{take, workspace};

/// After so many deletions that fail, the others wait for the next backup.
const MAX_FAILED_DELETIONS: usize = 10;
const RETRY_PARTIAL: Duration = Duration::from_secs(15 * 60);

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
    #[serde(default)]
    pub periods: Periods,
    /// A schedule of an earlier release copies none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes: Option<volumes::Settings>,
}

/// What is noted while the last backup is a partial one.
#[derive(Serialize, Deserialize)]
pub struct Partial {
    time: Timestamp,
    pub flaw: String,
    is_repeated: bool,
}

impl Partial {
    pub fn file(layout: &Layout) -> PathBuf {
        workspace::state(layout).join("partial.json")
    }

    /// A backup pauses pods, so only one is taken early, in case a node was just restarting.
    pub fn is_next_due(&self, every: Duration) -> bool {
        time_since(Some(self.time)) >= if self.is_repeated { every } else { every.min(RETRY_PARTIAL) }
    }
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
    Ok(format!("{PREFIX}{}_", Cluster::demand(layout)?.node_names()[0]))
}

/// Returns the number of a scheduled backup, also if somebody has added to its name in order to keep it.
fn number(name: &str) -> Option<u32> {
    name.split('_').nth(2)?.parse().ok()
}

impl Schedule {
    pub fn load(layout: &Layout) -> Result<Option<Self>> {
        let file = layout.backup_schedule();
        if !file.exists() {
            return Ok(None);
        }
        serde_json::from_str(&files::text(&file)?).map_err(|error| Error::file("read", &file, error.into()))
    }

    /// It counts only if its first backup is stored.
    pub async fn begin(&self, layout: &Layout) -> Result<()> {
        let _alone = workspace::lock(layout)?;
        let (name, contents) = self.take(layout).await?;
        let text = serde_json::to_vec_pretty(self).map_err(|error| Error::tried("keep the schedule", error))?;
        files::write(&layout.backup_schedule(), &text, 0o600)?;
        crate::claims::note_saved(layout, &self.shelf, &name, &contents).await;
        let announced = contents.require_complete(&self.shelf.location(&name));
        announced.inspect_err(|_| output::warn("The schedule is set all the same."))
    }

    /// A backup with volumes may take until the next one would be due before it counts as late.
    pub fn time_to_copy(&self) -> Duration {
        self.volumes.map_or(Duration::ZERO, |_| self.every.unsigned_abs())
    }

    /// The oldest first.
    pub async fn taken(&self, layout: &Layout) -> Result<Vec<String>> {
        self.refuse_unmounted()?;
        let names = self.shelf.names(&beginning(layout)?).await?;
        Ok(names.into_iter().filter(|name| Name::parse(name).is_some()).collect())
    }

    async fn numbers(&self, layout: &Layout) -> Result<Vec<u32>> {
        self.refuse_unmounted()?;
        Ok(self.shelf.names(&beginning(layout)?).await?.iter().filter_map(|name| number(name)).collect())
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

    /// Returns the new backup's name and its volumes. The caller holds the lock.
    async fn take(&self, layout: &Layout) -> Result<(String, Contents)> {
        Present::confirmed(layout).await?;
        let mut numbers = self.numbers(layout).await?;
        let next = numbers.iter().max().unwrap_or(&0).saturating_add(1);
        let Some(settings) = self.volumes else {
            let mut contents = volumes::count_left_out(layout).await;
            return Ok((self.store(layout, next, &mut contents, &mut numbers).await?, contents));
        };
        let series = Series::open(layout, "scheduled", self.passphrase.as_deref())?;
        let (objects, tag) = (Objects::open(&self.shelf)?, |number: u32| format!("{number:08}"));
        let mut contents = volumes::take(layout, &objects, &series, &tag(next), settings).await?;
        volumes::read_back(layout, &objects, &mut contents).await;
        let stored = self.store(layout, next, &mut contents, &mut numbers).await;
        // This also runs after a failure: on a full disk, the user makes room by deleting the files of old backups.
        let kept_tags = numbers.into_iter().chain([next]).map(tag).collect();
        if let Err(error) = volumes::expire(&objects, &series, &kept_tags, stored.is_ok().then_some(&contents)).await {
            output::warn(format_args!(
                "Warning: the data of older backups stays, and is tried again after the next one: {error}"
            ));
        }
        Ok((stored?, contents))
    }

    /// Saves the backup's file and deletes those that expire, which it takes out of the `numbers` on the shelf.
    async fn store(
        &self,
        layout: &Layout,
        number: u32,
        contents: &mut Contents,
        numbers: &mut Vec<u32>,
    ) -> Result<String> {
        let (mut names, mut catalog) = (self.taken(layout).await?, Catalog::load(layout, &self.shelf));
        catalog.refresh(&names, self.passphrase.as_deref()).await;
        let (present, cluster) = (Present::confirmed(layout).await?, incarnation::cluster_id(layout)?);
        let mut summary = contents.summary(cluster.clone(), present.store);
        summary.last_copies = self.volumes.map(|_| retention::last_snapshots(&catalog.backups(&names), &summary));
        contents.last_copies.clone_from(&summary.last_copies);
        let backup = take::take(layout, &present, self.passphrase.as_deref(), Some(contents)).await?.verified()?;
        let (time, flaw) = (backup.index.time, contents.flaws().into_iter().next());
        let extent =
            self.volumes.map_or(Extent::Objects, |_| if flaw.is_some() { Extent::Partial } else { Extent::Volumes });
        let name = Name { number, time, extent }.file(&beginning(layout)?);
        self.shelf.put(&name, &backup.file).await?;
        names.push(name.clone());
        catalog.add(&name, summary);
        if let Some(flaw) = flaw {
            let partial = Partial { time, flaw, is_repeated: Partial::file(layout).exists() };
            files::write(&Partial::file(layout), &serde_json::to_vec(&partial).expect("texts are always JSON"), 0o600)?;
        } else {
            files::remove(&Partial::file(layout))?;
            files::write(&last_file(layout), time.to_string().as_bytes(), 0o644)?;
        }
        backup.warn_of_missing();
        let plan = retention::plan(&catalog.backups(&names), &cluster, self.keep, self.periods);
        self.delete_expired(&plan.expired, numbers).await;
        Ok(name)
    }

    /// A bucket may lock its objects, or let these keys write and not delete. The new backup is none the worse for it.
    async fn delete_expired(&self, names: &[String], numbers: &mut Vec<u32>) {
        let mut errors = Vec::new();
        for name in names {
            match self.shelf.remove(name).await {
                // A copy of the file under a longer name has the same number, and keeps the data.
                Ok(()) => {
                    _ = numbers.iter().position(|it| Some(*it) == number(name)).map(|index| numbers.remove(index))
                }
                Err(error) => errors.push(error),
            }
            if errors.len() >= MAX_FAILED_DELETIONS {
                break;
            }
        }
        if let Some(error) = errors.first() {
            output::warn(format_args!("Warning: older backups stay, and are tried again after the next one: {error}"));
        }
    }

    /// Says which of these backups stay beyond the rules, and why.
    fn exceptions(&self, layout: &Layout, names: &[String]) -> Result<Vec<String>> {
        let (catalog, cluster) = (Catalog::load(layout, &self.shelf), incarnation::cluster_id(layout)?);
        let held = retention::plan(&catalog.backups(names), &cluster, self.keep, self.periods).held;
        let line = |name: &String| {
            let reason = match catalog.summary(name) {
                None if catalog.is_unreadable(name) => "this schedule cannot open it".to_owned(),
                Some(summary) if summary.cluster != cluster => "it is of another cluster".to_owned(),
                _ => format!("no later backup has its data of {}", held.get(name)?.join(", ")),
            };
            Some(format!("{name} does not expire: {reason}."))
        };
        Ok(names.iter().filter_map(line).collect())
    }
}

const NONE: &str = "No automatic backups are scheduled. To begin: keelson backup DIRECTORY --every 6h";

pub async fn take_next(layout: &Layout) -> Result<()> {
    let _alone = workspace::lock(layout)?;
    let schedule = Schedule::load(layout)?.ok_or_else(|| Error::new(NONE))?;
    let (name, contents) = schedule.take(layout).await?;
    crate::claims::note_saved(layout, &schedule.shelf, &name, &contents).await;
    crate::claims::look_again(layout, &schedule.shelf).await?;
    contents.require_complete(&schedule.shelf.location(&name))?;
    output::show(&format!("Saved {name} in {}.\n", schedule.shelf))
}

/// Fails if the next one has been due for longer than `grace`.
pub async fn show(layout: &Layout, grace: Duration) -> Result<()> {
    let Some(schedule) = Schedule::load(layout)? else { return output::show(&format!("{NONE}\n")) };
    let Schedule { shelf, every, keep, periods: periods @ Periods { days, weeks, months }, .. } = &schedule;
    let volumes = if schedule.volumes.is_some() { " with volumes" } else { "" };
    let older = (*periods != Periods::default())
        .then(|| format!(", and those of {days} days, {weeks} weeks and {months} months"));
    let heading =
        format!("Every {every:#}{volumes} to {shelf}, where the last {keep} stay{}:", older.unwrap_or_default());
    let names = schedule.taken(layout).await?;
    output::lines([&heading].into_iter().chain(&names))?;
    schedule.exceptions(layout, &names)?.iter().for_each(output::warn);
    match time_since(last(layout)).saturating_sub(every.unsigned_abs()) > grace + schedule.time_to_copy() {
        true => Err(Error::new("the next backup is overdue").hint("`keelson backup --now` takes it, or says why not")),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_backup_keeps_its_data_and_is_never_deleted() {
        for (name, expected) in [
            ("keelson_node-1_00000012_20300101T000000Z.backup", (Some(12), true)),
            ("keelson_node-1_00000012_20300101T000000Z.backup.kept", (Some(12), false)),
            ("keelson_node-1_12.backup", (None, false)),
            ("Z.backup", (None, false)),
        ] {
            assert_eq!((number(name), Name::parse(name).is_some()), expected, "{name}");
        }
    }
}
