//! Parts of moments and lengths of durations.

use jiff::civil::DateTime;

use super::{Row, text};
use crate::error::Error;
use crate::value::Value;

/// The overloads of a function that looks at a moment's clock, by the part's name.
macro_rules! part {
    ($name:literal, $id:literal, $part:expr) => {
        (
            $name,
            |it| part(it, $part),
            &[
                (concat!("timestamp_to_", $id), ".timestamp -> int"),
                (
                    concat!("timestamp_to_", $id, "_with_tz"),
                    ".timestamp string -> int",
                ),
            ],
        )
    };
}

/// The same for parts that durations have too, each as long as so many nanoseconds.
macro_rules! part_or_length {
    ($name:literal, $id:literal, $part:expr, $length:literal) => {
        (
            $name,
            |it| match it {
                [Value::Duration(duration)] => Ok(Value::Int(duration.0 / $length)),
                _ => part(it, $part),
            },
            &[
                (concat!("timestamp_to_", $id), ".timestamp -> int"),
                (
                    concat!("timestamp_to_", $id, "_with_tz"),
                    ".timestamp string -> int",
                ),
                (concat!("duration_to_", $id), ".duration -> int"),
            ],
        )
    };
}

pub(super) const TABLE: &[Row] = &[
    part!("getFullYear", "year", |it| it.year().into()),
    part!("getMonth", "month", |it| i64::from(it.month()) - 1),
    part!("getDayOfYear", "day_of_year", |it| i64::from(
        it.day_of_year()
    ) - 1),
    part!("getDayOfMonth", "day_of_month", |it| i64::from(it.day())
        - 1),
    part!("getDate", "day_of_month_1_based", |it| it.day().into()),
    part!("getDayOfWeek", "day_of_week", |it| it
        .weekday()
        .to_sunday_zero_offset()
        .into()),
    part_or_length!(
        "getHours",
        "hours",
        |it| it.hour().into(),
        3_600_000_000_000
    ),
    part_or_length!(
        "getMinutes",
        "minutes",
        |it| it.minute().into(),
        60_000_000_000
    ),
    part_or_length!(
        "getSeconds",
        "seconds",
        |it| it.second().into(),
        1_000_000_000
    ),
    part_or_length!(
        "getMilliseconds",
        "milliseconds",
        |it| i64::from(it.subsec_nanosecond()) / 1_000_000,
        1_000_000
    ),
];

fn part<'a>(it: &[Value<'a>], part: fn(DateTime) -> i64) -> Result<Value<'a>, Error> {
    let [Value::Timestamp(moment), zone @ ..] = it else {
        return Err(Error::NoOverload);
    };
    let zone = zone.first().map(text).transpose()?;
    Ok(Value::Int(part(moment.in_zone(zone)?)))
}
