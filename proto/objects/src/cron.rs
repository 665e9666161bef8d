//! When a CronJob runs: cron's five fields, and descriptors such as `@hourly` or `@every 1h30m`.
//!
//! Schedules are read as upstream reads them, with the error texts that its users know, and
//! followed by the clock on the wall: an hour that a change of time skips does not come, and one
//! that it repeats comes twice.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ToSpan};

/// Where a schedule never matches (the 31st of February), the search ends.
const YEARS: i16 = 5;
const MINUTE: i64 = 60;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Schedule {
    Fields(Fields),
    /// At this distance from the last time, at least a second.
    Every(SignedDuration),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fields {
    minutes: Set,
    hours: Set,
    days: Set,
    months: Set,
    /// From Sunday, which is 0.
    weekdays: Set,
}

/// The numbers of a field, as bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Set {
    bits: u64,
    /// It was written as a star, which matters where two fields speak of days.
    is_star: bool,
}

/// What a field may hold.
struct Bounds {
    least: u64,
    most: u64,
    /// Names in the order of their numbers, from `least` on.
    names: &'static [&'static str],
}

const MINUTES: Bounds = Bounds {
    least: 0,
    most: 59,
    names: &[],
};
const HOURS: Bounds = Bounds {
    least: 0,
    most: 23,
    names: &[],
};
const DAYS: Bounds = Bounds {
    least: 1,
    most: 31,
    names: &[],
};
const MONTHS: Bounds = Bounds {
    least: 1,
    most: 12,
    names: &[
        "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
    ],
};
const WEEKDAYS: Bounds = Bounds {
    least: 0,
    most: 6,
    names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"],
};

/// What stands for five fields.
const DESCRIPTORS: &[(&str, &str)] = &[
    ("@yearly", "0 0 1 1 *"),
    ("@annually", "0 0 1 1 *"),
    ("@monthly", "0 0 1 * *"),
    ("@weekly", "0 0 * * 0"),
    ("@daily", "0 0 * * *"),
    ("@midnight", "0 0 * * *"),
    ("@hourly", "0 * * * *"),
];

/// The time zone of that name, from this machine's database.
pub fn time_zone(name: &str) -> Result<TimeZone, Error> {
    let unknown = || Error(format!("unknown time zone {name}"));
    let zone = TimeZone::get(name).map_err(|_| unknown())?;
    // names differ in more than case
    if zone.iana_name() == Some(name) {
        Ok(zone)
    } else {
        Err(unknown())
    }
}

impl Schedule {
    /// A zone in front (`CRON_TZ=Europe/Rome 0 6 * * *`) is checked and left out: whoever follows
    /// the schedule brings one.
    pub fn parse(text: &str) -> Result<Schedule, Error> {
        if text.is_empty() {
            return Err(Error("empty spec string".to_owned()));
        }
        let text = match text
            .strip_prefix("CRON_TZ=")
            .or_else(|| text.strip_prefix("TZ="))
        {
            None => text,
            Some(rest) => {
                let (zone, rest) = rest.split_once(' ').unwrap_or((rest, ""));
                time_zone(zone)
                    .map_err(|error| Error(format!("provided bad location {zone}: {error}")))?;
                rest.trim()
            }
        };
        if let Some(distance) = text.strip_prefix("@every ") {
            let distance = duration(distance)
                .map_err(|error| Error(format!("failed to parse duration {text}: {error}")))?
                .max(SignedDuration::from_secs(1));
            return Ok(Schedule::Every(SignedDuration::from_secs(
                distance.as_secs(),
            )));
        }
        if text.starts_with('@') {
            let fields = DESCRIPTORS
                .iter()
                .find(|(name, _)| *name == text)
                .map(|(_, fields)| *fields);
            return match fields {
                Some(fields) => Fields::parse(fields).map(Schedule::Fields),
                None => Err(Error(format!("unrecognized descriptor: {text}"))),
            };
        }
        Fields::parse(text).map(Schedule::Fields)
    }

    /// The first time after `after`, or None where there is none within five years.
    pub fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        match self {
            Schedule::Every(distance) => Timestamp::from_second(after.as_second())
                .ok()?
                .checked_add(*distance)
                .ok(),
            Schedule::Fields(fields) => fields.next(after, zone),
        }
    }
}

impl Fields {
    fn parse(text: &str) -> Result<Fields, Error> {
        let fields: Vec<&str> = text.split_whitespace().collect();
        let [minutes, hours, days, months, weekdays] = fields[..] else {
            let found = fields.len();
            return Err(Error(format!(
                "expected exactly 5 fields, found {found}: [{}]",
                fields.join(" ")
            )));
        };
        Ok(Fields {
            minutes: Set::parse(minutes, &MINUTES)?,
            hours: Set::parse(hours, &HOURS)?,
            days: Set::parse(days, &DAYS)?,
            months: Set::parse(months, &MONTHS)?,
            weekdays: Set::parse(weekdays, &WEEKDAYS)?,
        })
    }

    fn next(&self, after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        let minute = after.as_second().div_euclid(MINUTE) + 1;
        let mut time = Timestamp::from_second(minute * MINUTE)
            .ok()?
            .to_zoned(zone.clone());
        let last_year = time.year().saturating_add(YEARS);
        while time.year() <= last_year {
            let date = time.date();
            if !self.is_day(
                date.month(),
                date.day(),
                date.weekday().to_sunday_zero_offset(),
            ) {
                time = time.tomorrow().ok()?.start_of_day().ok()?;
            } else if !self.hours.has(time.hour()) {
                time = time
                    .checked_add((60 - i64::from(time.minute())).minutes())
                    .ok()?;
            } else if !self.minutes.has(time.minute()) {
                time = time.checked_add(1.minute()).ok()?;
            } else {
                return Some(time.timestamp());
            }
        }
        None
    }

    /// Returns true if the schedule includes this day. If both a day of the month and a day of the
    /// week are given, one match is enough.
    fn is_day(&self, month: i8, day: i8, weekday: i8) -> bool {
        let (day, weekday) = (self.days.has(day), self.weekdays.has(weekday));
        let is_day = if self.days.is_star || self.weekdays.is_star {
            day && weekday
        } else {
            day || weekday
        };
        self.months.has(month) && is_day
    }
}

impl Set {
    fn has(self, number: i8) -> bool {
        u32::try_from(number).is_ok_and(|number| (self.bits >> number) & 1 == 1)
    }

    fn parse(field: &str, bounds: &Bounds) -> Result<Set, Error> {
        let mut set = Set::default();
        for range in field.split(',').filter(|range| !range.is_empty()) {
            let range = Set::range(range, bounds)?;
            set = Set {
                bits: set.bits | range.bits,
                is_star: set.is_star || range.is_star,
            };
        }
        Ok(set)
    }

    /// `*`, `5`, `1-5`, and each with a step behind a slash; `5/10` goes on to the end.
    fn range(text: &str, bounds: &Bounds) -> Result<Set, Error> {
        let mut parts = text.split('/');
        let (ends, step) = (parts.next().unwrap_or_default(), parts.next());
        let mut ends = ends.split('-');
        let (from, to) = (ends.next().unwrap_or_default(), ends.next());
        let is_star = matches!(from, "*" | "?");
        let (from, to) = if is_star {
            (bounds.least, bounds.most)
        } else {
            let from = bounds.number(from)?;
            match (to, step) {
                _ if ends.next().is_some() => {
                    return Err(Error(format!("too many hyphens: {text}")));
                }
                (Some(to), _) => (from, bounds.number(to)?),
                (None, Some(_)) => (from, bounds.most),
                (None, None) => (from, from),
            }
        };
        let step = match step {
            _ if parts.next().is_some() => return Err(Error(format!("too many slashes: {text}"))),
            Some(step) => number(step)?,
            None => 1,
        };
        let Bounds { least, most, .. } = bounds;
        let problem = if from < *least {
            format!("beginning of range ({from}) below minimum ({least}): {text}")
        } else if to > *most {
            format!("end of range ({to}) above maximum ({most}): {text}")
        } else if from > to {
            format!("beginning of range ({from}) beyond end of range ({to}): {text}")
        } else if step == 0 {
            format!("step of range should be a positive number: {text}")
        } else {
            let numbers = (from..=to).step_by(usize::try_from(step).unwrap_or(usize::MAX));
            let bits = numbers.fold(0, |bits, number| bits | (1 << number));
            return Ok(Set {
                bits,
                is_star: is_star && step == 1,
            });
        };
        Err(Error(problem))
    }
}

impl Bounds {
    fn number(&self, text: &str) -> Result<u64, Error> {
        let index = self
            .names
            .iter()
            .position(|name| name.eq_ignore_ascii_case(text));
        index.map_or_else(|| number(text), |index| Ok(self.least + index as u64))
    }
}

fn number(text: &str) -> Result<u64, Error> {
    match text.parse::<i64>() {
        Ok(number) => u64::try_from(number)
            .map_err(|_| Error(format!("negative number ({number}) not allowed: {text}"))),
        Err(_) => Err(Error(format!(
            "failed to parse int from {text}: strconv.Atoi: parsing {text:?}: invalid syntax"
        ))),
    }
}

/// A duration as Go writes it: `1h30m`, `1.5h`.
fn duration(text: &str) -> Result<SignedDuration, Error> {
    keelson_formats::durations::nanoseconds(text)
        .map(SignedDuration::from_nanos)
        .map_err(Error)
}

#[cfg(test)]
mod tests;
