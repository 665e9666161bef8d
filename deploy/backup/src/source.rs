//! Which backup a command means, and what it takes to get at it.

use std::collections::HashMap;
use std::path::PathBuf;

use clap::Args;
use jiff::civil::{Date, Time};
use jiff::{Timestamp, Zoned};
use keelson_cli::history::when;
use keelson_machine::cluster::Layout;
use keelson_terminal::{Error, Result, say};

use crate::passphrase::Passphrases;
use crate::retention::{Extent, Name, PREFIX};
use crate::schedule::Schedule;
use crate::schedule::record::View;
use crate::workspace::Workspace;
use crate::{Shelf, catalog, s3, verify};

#[derive(Args)]
pub struct Access {
    /// The backup is encrypted with the first line of this file; /dev/stdin reads it from a pipe
    /// [default: the variable KEELSON_PASSPHRASE_FILE, the schedule's passphrase, or a prompt]
    #[arg(long, value_name = "FILE", global = true)]
    pub passphrase_file: Option<PathBuf>,

    #[command(flatten)]
    pub s3: s3::Server,
}

impl Access {
    /// Returns true if a flag is given. Variables do not count.
    pub fn names_any(&self) -> bool {
        self.passphrase_file.is_some() || self.s3.names_a_file()
    }

    pub fn passphrases(&self, schedules: &[Schedule]) -> Result<Passphrases> {
        Passphrases::of_command(
            self.passphrase_file.as_deref(),
            schedules
                .iter()
                .filter(|it| !it.is_locked)
                .filter_map(|it| it.passphrase.clone()),
        )
    }

    /// Returns the shelf at a location. A schedule lends its endpoint and its keys for its own
    /// bucket.
    pub fn shelf(&self, location: &str, schedules: &[Schedule]) -> Result<Shelf> {
        let is_same_bucket = |shelf: &&Shelf| matches!(shelf, Shelf::S3(it) if location.split('/').nth(2) == Some(&it.name));
        Shelf::new(
            location,
            &self.s3,
            schedules
                .iter()
                .map(|schedule| &schedule.shelf)
                .find(is_same_bucket),
        )
    }

    /// Returns the shelf of one file, and the file's name there.
    pub fn shelf_of_file<'a>(
        &self,
        location: &'a str,
        schedules: &[Schedule],
    ) -> Result<(Shelf, &'a str)> {
        match location
            .rfind('/')
            .map_or((".", location), |slash| location.split_at(slash + 1))
        {
            (_, "" | "." | "..") => Err(Error::new(format!("{location} names no file"))),
            (shelf, name) => Ok((self.shelf(shelf, schedules)?, name)),
        }
    }
}

pub struct Source {
    pub shelf: Shelf,
    pub name: String,
    pub passphrases: Passphrases,
}

impl Source {
    pub fn of_file(layout: &Layout, location: &str, access: &Access) -> Result<Source> {
        let schedules = View::cached(layout).record.schedules;
        let (shelf, name) = access.shelf_of_file(location, &schedules)?;
        Ok(Source {
            shelf,
            name: name.to_owned(),
            passphrases: access.passphrases(&schedules)?,
        })
    }

    /// Finds the last of the scheduled backups in `location` until this time.
    pub async fn at(layout: &Layout, location: &str, access: &Access, at: &str) -> Result<Source> {
        let schedules = View::cached(layout).record.schedules;
        let (shelf, until) = (
            access.shelf(location, &schedules)?,
            moment(at, &Zoned::now())?,
        );
        let named = shelf
            .names(PREFIX)
            .await?
            .into_iter()
            .filter_map(|name| Some((Name::parse(&name)?, name)));
        let mut backups = in_order(named.collect());
        backups.retain(|(parsed, _)| at == "now" || parsed.time <= until);
        let (_, name) = backups.last().cloned().ok_or_else(|| {
            Error::new(format!(
                "{shelf} has no scheduled backup from before {until:.0}"
            ))
            .hint("name a later time, or one file without --at")
        })?;
        let passphrases = access.passphrases(&schedules)?;
        let cluster_of = async |name: &str| {
            let opened = verify::open(layout, &shelf, name, &passphrases)
                .await
                .ok()?;
            Some(catalog::summary_of(&opened.path()).ok()?.cluster)
        };
        // After a disaster, the newest one may be of an empty cluster with the same schedule.
        let (_, oldest) = &backups[0];
        if *oldest != name
            && cluster_of(oldest)
                .await
                .zip(cluster_of(&name).await)
                .is_some_and(|(one, other)| one != other)
        {
            return Err(Error::new(format!("{shelf} has backups of more than one cluster"))
                .hint("name one file without --at; `keelson backup list LOCATION` shows whose each one is"));
        }
        say!("Using {}.", shelf.location(&name));
        let whole = backups
            .iter()
            .rfind(|(parsed, _)| parsed.extent == Extent::Volumes);
        if let Some((_, whole)) = whole.filter(|(_, whole)| *whole != name) {
            say!(
                "The last one before it with all volumes is {}.",
                shelf.location(whole)
            );
        }
        Ok(Source {
            shelf,
            name,
            passphrases,
        })
    }

    pub fn location(&self) -> String {
        self.shelf.location(&self.name)
    }

    pub async fn open(&self, layout: &Layout) -> Result<Workspace> {
        verify::open(layout, &self.shelf, &self.name, &self.passphrases).await
    }
}

/// Sorts scheduled backups, the oldest first. Those of one server go by their numbers, since its
/// clock may have jumped.
fn in_order(mut backups: Vec<(Name, String)>) -> Vec<(Name, String)> {
    let server = |file: &str| file.split('_').nth(1).map(str::to_owned);
    backups.sort_by_key(|(parsed, _)| parsed.number);
    let mut latest = HashMap::new();
    let mut keyed = Vec::new();
    for (parsed, file) in backups {
        let time = latest.entry(server(&file)).or_insert(parsed.time);
        *time = parsed.time.max(*time);
        keyed.push((*time, (parsed, file)));
    }
    keyed.sort_by_key(|(time, _)| *time);
    keyed.into_iter().map(|(_, backup)| backup).collect()
}

/// A day stands for its end.
fn moment(text: &str, now: &Zoned) -> Result<Timestamp> {
    let end_of_day = Date::strptime("%F", text).map(|day| day.to_datetime(Time::MAX).to_string());
    when::parse(end_of_day.as_deref().unwrap_or(text), now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_was_set_back_does_not_make_the_newest_backup_old() {
        let files = [
            "b_00000001_20260101",
            "a_00000001_20260301",
            "a_00000002_20260201",
            "b_00000002_20260401",
        ]
        .map(|name| format!("{PREFIX}{name}T000000Z.backup"));
        let backups = files
            .iter()
            .rev()
            .map(|file| (Name::parse(file).unwrap(), file.clone()));
        assert_eq!(
            Vec::from_iter(
                in_order(backups.collect())
                    .into_iter()
                    .map(|(_, file)| file)
            ),
            files
        );
    }

    #[test]
    fn a_day_includes_the_backups_of_that_day() {
        let now = "2026-03-05T12:00[+02:00]".parse().unwrap();
        let moments = ["2026-03-01", "2026-03-01 08:00", "2d"]
            .map(|text| format!("{:.0}", moment(text, &now).unwrap()));
        assert_eq!(
            moments,
            [
                "2026-03-01T21:59:59Z",
                "2026-03-01T06:00:00Z",
                "2026-03-03T10:00:00Z"
            ]
        );
    }
}
