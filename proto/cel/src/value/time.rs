//! Durations and moments, with the ranges and the text forms that Go gives them.

use jiff::civil;
use jiff::tz::TimeZone;

use crate::error::Error;

/// Nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Duration(pub i64);

/// A moment between the years 1 and 9999.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp {
    seconds: i64,
    nanos: u32,
}

const SECOND: i64 = 1_000_000_000;

const EPOCH: civil::DateTime = civil::DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const FIRST: i64 = -62_135_596_800;
const LAST: i64 = 253_402_300_799;
const OVERFLOW: Error = Error::text("timestamp overflow");

impl Duration {
    /// Reads `1h30m`, `-1.5s`, `0`.
    pub fn parse(text: &str) -> Option<Self> {
        keelson_formats::durations::nanoseconds(text).ok().map(Self)
    }

    pub fn add(self, other: Self) -> Result<Self, Error> {
        self.0
            .checked_add(other.0)
            .map(Self)
            .ok_or(Error::text("duration overflow"))
    }

    pub fn subtract(self, other: Self) -> Result<Self, Error> {
        self.0
            .checked_sub(other.0)
            .map(Self)
            .ok_or(Error::text("duration overflow"))
    }
}

impl std::fmt::Display for Duration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}s", self.0 as f64 / SECOND as f64)
    }
}

impl Timestamp {
    fn checked(since_epoch: i128) -> Result<Self, Error> {
        let seconds = since_epoch.div_euclid(SECOND.into());
        let nanos = since_epoch.rem_euclid(SECOND.into()) as u32;
        let seconds = i64::try_from(seconds)
            .ok()
            .filter(|seconds| (FIRST..=LAST).contains(seconds))
            .ok_or(OVERFLOW)?;
        Ok(Self { seconds, nanos })
    }

    fn since_epoch(self) -> i128 {
        i128::from(self.seconds) * i128::from(SECOND) + i128::from(self.nanos)
    }

    pub fn from_seconds(seconds: i64) -> Result<Self, Error> {
        Self::checked(i128::from(seconds) * i128::from(SECOND))
    }

    /// Reads what RFC 3339 allows; nothing if it is not of that form.
    pub fn parse(text: &str) -> Option<Result<Self, Error>> {
        let bytes = text.as_bytes();
        let number = |from: usize, to: usize| -> Option<i16> {
            let digits = bytes.get(from..to)?;
            digits.iter().try_fold(0, |sum: i16, byte| {
                byte.is_ascii_digit()
                    .then(|| sum * 10 + i16::from(byte - b'0'))
            })
        };
        let at = |index: usize, sign: u8| bytes.get(index) == Some(&sign);
        if !(at(4, b'-') && at(7, b'-') && at(10, b'T') && at(13, b':') && at(16, b':')) {
            return None;
        }
        let mut end = 19;
        let mut nanos: i32 = 0;
        if at(end, b'.') || at(end, b',') {
            let digits = bytes[end + 1..]
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count();
            if digits == 0 {
                return None;
            }
            nanos = format!("{:0<9}", &text[end + 1..end + 1 + digits.min(9)])
                .parse()
                .ok()?;
            end += 1 + digits;
        }
        let offset = match bytes.get(end)? {
            b'Z' if bytes.len() == end + 1 => 0,
            sign @ (b'+' | b'-') if bytes.len() == end + 6 && at(end + 3, b':') => {
                let (hours, minutes) = (
                    i64::from(number(end + 1, end + 3)?),
                    i64::from(number(end + 4, end + 6)?),
                );
                if hours > 24 || minutes > 60 {
                    return None;
                }
                (hours * 3600 + minutes * 60) * if *sign == b'-' { -1 } else { 1 }
            }
            _ => return None,
        };
        let small = |from| number(from, from + 2).and_then(|value| i8::try_from(value).ok());
        let date = civil::Date::new(number(0, 4)?, small(5)?, small(8)?).ok()?;
        let time = civil::Time::new(
            small(11)?,
            small(14)?,
            small(17).filter(|second| *second < 60)?,
            nanos,
        )
        .ok()?;
        let local = civil::DateTime::from_parts(date, time)
            .duration_since(EPOCH)
            .as_nanos();
        Some(Self::checked(local - i128::from(offset * SECOND)))
    }

    /// Midnight of a date such as `2026-01-31`.
    pub fn parse_date(text: &str) -> Option<Self> {
        if text.len() != 10 {
            return None;
        }
        Self::parse(&format!("{text}T00:00:00Z"))?.ok()
    }

    pub fn seconds(self) -> i64 {
        self.seconds
    }

    pub fn is_zero(self) -> bool {
        self.seconds == FIRST && self.nanos == 0
    }

    pub fn add(self, duration: Duration) -> Result<Self, Error> {
        Self::checked(self.since_epoch() + i128::from(duration.0))
    }

    pub fn subtract(self, duration: Duration) -> Result<Self, Error> {
        Self::checked(self.since_epoch() - i128::from(duration.0))
    }

    pub fn since(self, earlier: Self) -> Result<Duration, Error> {
        let nanos = self.since_epoch() - earlier.since_epoch();
        i64::try_from(nanos)
            .map(Duration)
            .map_err(|_| Error::text("duration overflow"))
    }

    /// Date and time where the zone's clocks show them: a name such as `Europe/Berlin`, or an
    /// offset such as `-08:00`.
    pub fn in_zone(self, zone: Option<&str>) -> Result<civil::DateTime, Error> {
        let seconds = match zone {
            None | Some("" | "UTC") => 0,
            Some(name) => offset(name, self.seconds)
                .ok_or_else(|| Error::new(format!("unknown time zone {name}")))?,
        };
        let local =
            jiff::SignedDuration::new(self.seconds.saturating_add(seconds), self.nanos as i32);
        EPOCH.checked_add(local).map_err(|_| OVERFLOW)
    }
}

/// How many seconds a zone is ahead of UTC at a moment.
fn offset(zone: &str, at: i64) -> Option<i64> {
    let Some((hours, minutes)) = zone.split_once(':') else {
        let moment = jiff::Timestamp::from_second(at).unwrap_or(jiff::Timestamp::MAX);
        return Some(TimeZone::get(zone).ok()?.to_offset(moment).seconds().into());
    };
    let (hours, minutes): (i32, i32) = (hours.parse().ok()?, minutes.parse().ok()?);
    let minutes = if zone.starts_with('-') {
        -minutes
    } else {
        minutes
    };
    Some(i64::from(hours) * 3600 + i64::from(minutes) * 60)
}

impl std::fmt::Display for Timestamp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let civil = self.in_zone(None).map_err(|_| std::fmt::Error)?;
        write!(f, "{civil}Z")
    }
}
