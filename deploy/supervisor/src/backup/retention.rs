//! The names of scheduled backups, and which of them stay.

use std::collections::BTreeSet;

use clap::{Args, value_parser};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use serde::{Deserialize, Serialize};

pub const PREFIX: &str = "keelson_";
const TIME: &str = "%Y%m%dT%H%M%SZ";

#[derive(Clone, Copy, Default, PartialEq, Args, Serialize, Deserialize)]
#[serde(default)]
pub struct Periods {
    /// Also keep the last scheduled backup of each of so many days
    #[arg(long = "keep-daily", value_name = "N", requires = "every", default_value_t, value_parser = value_parser!(u16).range(..=900))]
    pub days: u16,

    /// The same for weeks
    #[arg(long = "keep-weekly", value_name = "N", requires = "every", default_value_t, value_parser = value_parser!(u16).range(..=900))]
    pub weeks: u16,

    /// The same for months
    #[arg(long = "keep-monthly", value_name = "N", requires = "every", default_value_t, value_parser = value_parser!(u16).range(..=900))]
    pub months: u16,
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
        let [_server, number, rest] = parts[..] else { return None };
        let (time, ending) = rest.split_once('.')?;
        let extent = Extent::ALL.into_iter().find(|it| it.ending() == ending)?;
        let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME, time).ok()?).ok()?;
        Some(Name { number: number.parse().ok()?, time, extent })
    }

    pub fn file(self, beginning: &str) -> String {
        format!("{beginning}{:08}_{}.{}", self.number, self.time.strftime(TIME), self.extent.ending())
    }
}

/// Returns those of `names`, which has the oldest first, that go.
///
/// No backup pushes out one that has more. So the rules are applied to those with all volumes, then to those with any, so that one
/// volume which keeps failing does not cost the others their history, and then to all. Only periods that have a backup count, so a jump
/// of the clock deletes no more than the next day would have.
pub fn expired(names: &[String], last: u16, periods: Periods) -> Vec<String> {
    let all = Vec::from_iter(names.iter().rev().filter_map(|name| Some((name, Name::parse(name)?))));
    let mut kept = BTreeSet::new();
    for least in Extent::ALL {
        let backups = Vec::from_iter(all.iter().filter(|(_, parsed)| parsed.extent >= least));
        kept.extend(backups.iter().take(last.max(1).into()).map(|(name, _)| *name));
        for (count, period) in [(periods.days, "%F"), (periods.weeks, "%G %V"), (periods.months, "%Y %m")] {
            let mut seen = BTreeSet::new();
            let last_of_each =
                backups.iter().filter(|(_, parsed)| seen.insert(parsed.time.strftime(period).to_string()));
            kept.extend(last_of_each.take(count.into()).map(|(name, _)| *name));
        }
    }
    all.iter().rev().map(|(name, _)| *name).filter(|name| !kept.contains(name)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;

    /// Takes a backup every twelve hours from Thursday, 1 January 2026, and returns the times of those that remain.
    fn remaining(count: u32, last: u16, periods: Periods, extent: impl Fn(u32) -> Extent) -> Vec<String> {
        let mut names = Vec::new();
        for number in 0..count {
            let time =
                "2026-01-01T00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_hours(12 * i64::from(number));
            names.push(Name { number, time, extent: extent(number) }.file("keelson_a_"));
            let expired = expired(&names, last, periods);
            names.retain(|name| !expired.contains(name));
        }
        names.iter().map(|name| Name::parse(name).unwrap().time.strftime("%m-%d %H").to_string()).collect()
    }

    #[test]
    fn the_last_backup_of_each_period_stays() {
        let kept = remaining(2 * 70, 2, Periods { days: 2, weeks: 3, months: 3 }, |_| Extent::Objects);
        assert_eq!(kept, ["01-31 12", "02-28 12", "03-01 12", "03-08 12", "03-10 12", "03-11 00", "03-11 12"]);
    }

    #[test]
    fn no_backup_pushes_out_one_that_has_more() {
        let in_turn =
            |extents: [Extent; 3]| remaining(12, 1, Periods::default(), |number| extents[number as usize / 4]);
        assert_eq!(in_turn([Extent::Volumes, Extent::Partial, Extent::Objects]), ["01-02 12", "01-04 12", "01-06 12"]);
        assert_eq!(in_turn(Extent::ALL), ["01-06 12"]);
    }
}
