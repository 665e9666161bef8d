//! The names of scheduled backups, and which of them stay.

#[cfg(test)]
mod histories;
mod last_copies;
mod losses;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use last_copies::last_copies;
pub use last_copies::{SavedCopy, Summary, Volume};
use serde::{Deserialize, Serialize};

pub const PREFIX: &str = "keelson_";
const TIME: &str = "%Y%m%dT%H%M%SZ";

/// For how many days, weeks and months the last backup of each stays.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Periods {
    pub days: u16,
    pub weeks: u16,
    pub months: u16,
}

impl Periods {
    /// The periods of a new schedule.
    pub const DEFAULT: Periods = Periods {
        days: 7,
        weeks: 4,
        months: 6,
    };

    pub fn at_least(self, least: Periods) -> Periods {
        Periods {
            days: self.days.max(least.days),
            weeks: self.weeks.max(least.weeks),
            months: self.months.max(least.months),
        }
    }
}

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Extent {
    Objects,
    Partial,
    Volumes,
}

impl Extent {
    const ALL: [Extent; 3] = [Extent::Objects, Extent::Partial, Extent::Volumes];

    /// Earlier releases know only the first, and so delete no backup with volumes.
    fn ending(self) -> &'static str {
        match self {
            Extent::Objects => "backup",
            Extent::Volumes => "volumes.backup",
            Extent::Partial => "partial.backup",
        }
    }
}

/// What the name of a scheduled backup says.
#[derive(Clone, Copy)]
pub struct Name {
    pub number: u32,
    pub time: Timestamp,
    pub extent: Extent,
}

impl Name {
    /// Returns `None` for any other file.
    pub fn parse(name: &str) -> Option<Name> {
        let parts: Vec<&str> = name.strip_prefix(PREFIX)?.split('_').collect();
        let [_server, number, rest] = parts[..] else {
            return None;
        };
        let (time, ending) = rest.split_once('.')?;
        let extent = Extent::ALL.into_iter().find(|it| it.ending() == ending)?;
        let time = Offset::UTC
            .to_timestamp(DateTime::strptime(TIME, time).ok()?)
            .ok()?;
        Some(Name {
            number: number.parse().ok()?,
            time,
            extent,
        })
    }

    /// Returns a time as it stands in a name.
    pub fn stamp(time: Timestamp) -> String {
        time.strftime(TIME).to_string()
    }

    pub fn file(self, beginning: &str) -> String {
        format!(
            "{beginning}{:08}_{}.{}",
            self.number,
            Name::stamp(self.time),
            self.extent.ending()
        )
    }
}

/// A scheduled backup that has been opened. Lists of them have the oldest first.
#[derive(Clone)]
pub struct Backup {
    pub file: String,
    pub name: Name,
    pub summary: Summary,
}

pub struct Plan {
    pub expired: Vec<String>,
    /// The files that stay only because they have the last copies of these claims.
    pub held: BTreeMap<String, Vec<String>>,
    /// The files that stay only because these claims lost most of their data afterwards.
    pub before_losses: BTreeMap<String, Vec<String>>,
}

/// Decides which backups of this cluster go.
///
/// No backup pushes out one that has more. So the rules are applied to those with all volumes, to
/// those with any, to all, and for each present volume to those with a whole copy of it. Beyond the
/// rules, the [`last_copies`] stay, and those from before [`losses`].
pub fn plan(backups: &[Backup], cluster: &str, last: u16, periods: Periods) -> Plan {
    let mut kept = BTreeSet::new();
    for least in Extent::ALL {
        kept.extend(by_rules(&own(backups, cluster, least), last, periods));
    }
    let with_volumes = own(backups, cluster, Extent::Partial);
    let mut by_volume: BTreeMap<(&str, bool), Vec<&Backup>> = BTreeMap::new();
    for backup in &with_volumes {
        for (name, copy) in backup
            .summary
            .volumes
            .iter()
            .filter_map(|it| Some((&it.name, it.copy.as_ref()?)))
        {
            by_volume
                .entry((name, copy.is_whole))
                .or_default()
                .push(backup);
        }
    }
    for volume in with_volumes
        .last()
        .iter()
        .flat_map(|newest| &newest.summary.volumes)
    {
        let [whole, partial] = [true, false].map(|is_whole| {
            by_volume
                .remove(&(&volume.name, is_whole))
                .unwrap_or_default()
        });
        kept.extend(by_rules(&whole, last, periods));
        // A partial copy may be all that there is of the latest writes.
        kept.extend(
            whole
                .iter()
                .chain(&partial)
                .max_by_key(|backup| backup.name.number)
                .map(|backup| &backup.file),
        );
    }
    let mut held: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for found in last_copies(&Vec::from_iter(
        with_volumes.iter().map(|backup| &backup.summary),
    )) {
        held.entry(with_volumes[found.backup].file.clone())
            .or_default()
            .push(found.volume.claim.clone());
    }
    held.retain(|file, _| !kept.contains(file));
    let mut before_losses: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let recorded = BTreeSet::from_iter(
        with_volumes
            .last()
            .iter()
            .flat_map(|newest| &newest.summary.before_losses),
    );
    for Backup { file, summary, .. } in with_volumes
        .iter()
        .filter(|backup| !kept.contains(&backup.file))
    {
        for volume in summary.volumes.iter().filter(|it| {
            it.copy
                .as_ref()
                .is_some_and(|it| recorded.contains(&it.snapshot))
        }) {
            before_losses
                .entry(file.clone())
                .or_default()
                .push(volume.claim.clone());
        }
    }
    kept.extend(held.keys().chain(before_losses.keys()));
    let files = own(backups, cluster, Extent::Objects)
        .into_iter()
        .map(|backup| backup.file.clone());
    let expired = files.filter(|file| !kept.contains(file)).collect();
    Plan {
        expired,
        held,
        before_losses,
    }
}

/// Returns what a new backup with volumes records as [`Summary::last_copies`].
pub fn last_snapshots(earlier: &[Backup], new: &Summary) -> Vec<String> {
    let earlier = own(earlier, &new.cluster, Extent::Partial)
        .into_iter()
        .map(|backup| &backup.summary);
    last_copies(&Vec::from_iter(earlier.chain([new])))
        .iter()
        .map(|found| found.copy.snapshot.clone())
        .collect()
}

/// Returns what a new backup with volumes records as [`Summary::before_losses`].
pub fn snapshots_before_losses(earlier: &[Backup], new: &Summary) -> Vec<String> {
    losses::before_losses(
        &Vec::from_iter(
            own(earlier, &new.cluster, Extent::Partial)
                .iter()
                .map(|it| &it.summary),
        ),
        new,
    )
}

fn own<'a>(backups: &'a [Backup], cluster: &str, least: Extent) -> Vec<&'a Backup> {
    backups
        .iter()
        .filter(|backup| backup.summary.cluster == cluster && backup.name.extent >= least)
        .collect()
}

/// Returns the files that the user's rules keep. Only periods that have a backup count, so a jump
/// of the clock deletes no more than the next day would have.
fn by_rules<'a>(backups: &[&'a Backup], last: u16, periods: Periods) -> Vec<&'a String> {
    let mut kept = Vec::from_iter(backups.iter().rev().take(last.max(1).into()));
    for (count, period) in [
        (periods.days, "%F"),
        (periods.weeks, "%G %V"),
        (periods.months, "%Y %m"),
    ] {
        let mut seen = BTreeSet::new();
        let last_of_each = backups
            .iter()
            .rev()
            .filter(|backup| seen.insert(backup.name.time.strftime(period).to_string()));
        kept.extend(last_of_each.take(count.into()));
    }
    kept.into_iter().map(|backup| &backup.file).collect()
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;
    use keelson_volumes::lineage::Lineage;

    use super::*;

    /// Takes a backup every twelve hours from Thursday, 1 January 2026, and returns the times of
    /// those that remain.
    fn remaining(
        count: u32,
        last: u16,
        periods: Periods,
        extent: impl Fn(u32) -> Extent,
    ) -> Vec<String> {
        let mut backups = Vec::new();
        for number in 0..count {
            let time = "2026-01-01T00:00Z".parse::<Timestamp>().unwrap()
                + SignedDuration::from_hours(12 * i64::from(number));
            let (name, snapshot) = (
                Name {
                    number,
                    time,
                    extent: extent(number),
                },
                number.to_string(),
            );
            let copy = SavedCopy {
                snapshot,
                lineage: Lineage::unrecorded(time),
                is_whole: name.extent == Extent::Volumes,
                bytes: 0,
            };
            let volumes = vec![Volume {
                name: "v".into(),
                claim: "c".into(),
                copy: Some(copy),
            }];
            backups.push(Backup {
                file: name.file("keelson_a_"),
                name,
                summary: Summary {
                    volumes,
                    ..Summary::default()
                },
            });
            let expired = plan(&backups, "", last, periods).expired;
            backups.retain(|backup| !expired.contains(&backup.file));
        }
        backups
            .iter()
            .map(|backup| {
                Name::parse(&backup.file)
                    .unwrap()
                    .time
                    .strftime("%m-%d %H")
                    .to_string()
            })
            .collect()
    }

    #[test]
    fn the_last_backup_of_each_period_stays() {
        let kept = remaining(
            2 * 70,
            2,
            Periods {
                days: 2,
                weeks: 3,
                months: 3,
            },
            |_| Extent::Objects,
        );
        assert_eq!(
            kept,
            [
                "01-31 12", "02-28 12", "03-01 12", "03-08 12", "03-10 12", "03-11 00", "03-11 12"
            ]
        );
    }

    /// Takes a backup of a volume of each size, of which the rules keep two, and returns the sizes
    /// in those that remain.
    fn remaining_sizes(sizes: &[u64]) -> Vec<u64> {
        let mut backups = Vec::new();
        for (number, &bytes) in (0..).zip(sizes) {
            let name = Name {
                number,
                time: Timestamp::UNIX_EPOCH,
                extent: Extent::Volumes,
            };
            let lineage = Lineage::unrecorded(Timestamp::from_second(number.into()).unwrap());
            let copy = SavedCopy {
                snapshot: number.to_string(),
                lineage,
                is_whole: true,
                bytes,
            };
            let volumes = vec![Volume {
                name: "v".into(),
                claim: "c".into(),
                copy: Some(copy),
            }];
            let mut summary = Summary {
                volumes,
                ..Summary::default()
            };
            summary.before_losses = snapshots_before_losses(&backups, &summary);
            backups.push(Backup {
                file: name.file("keelson_a_"),
                name,
                summary,
            });
            let expired = plan(&backups, "", 2, Periods::default()).expired;
            backups.retain(|backup| !expired.contains(&backup.file));
        }
        backups
            .iter()
            .filter_map(|backup| Some(backup.summary.volumes[0].copy.as_ref()?.bytes))
            .collect()
    }

    #[test]
    fn the_last_copy_before_a_loss_stays() {
        assert_eq!(
            remaining_sizes(&[100, 99, 0, 0, 0, 200, 201]),
            [99, 200, 201]
        );
        assert_eq!(remaining_sizes(&[100, 70, 49, 49, 49]), [100, 49, 49]);
        assert_eq!(remaining_sizes(&[100, 50, 51, 52]), [51, 52]);
        assert_eq!(
            remaining_sizes(&[900, 0, 11, 0, 12, 0, 13, 0, 14, 0, 0]),
            [900, 13, 14, 0, 0]
        );
    }

    #[test]
    fn no_backup_pushes_out_one_that_has_more() {
        let in_turn = |extents: [Extent; 3]| {
            remaining(12, 1, Periods::default(), |number| {
                extents[number as usize / 4]
            })
        };
        assert_eq!(
            in_turn([Extent::Volumes, Extent::Partial, Extent::Objects]),
            ["01-02 12", "01-04 12", "01-06 12"]
        );
        assert_eq!(in_turn(Extent::ALL), ["01-06 12"]);
    }
}
