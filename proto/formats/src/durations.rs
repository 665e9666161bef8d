//! Durations as Go writes them, and with it Kubernetes' flags and objects: `1m30s`, `500ms`.

use std::time::Duration;

const SECOND: u64 = 1_000_000_000;
/// Nanoseconds of each unit. Micro has two signs in Unicode.
const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("h", 3600 * SECOND),
];

/// Reads a duration that is not negative; the error says what is wrong in a way that fits behind a
/// flag's name.
pub fn parse(text: &str) -> Result<Duration, String> {
    let nanoseconds = nanoseconds(text)
        .ok()
        .and_then(|signed| u64::try_from(signed).ok());
    nanoseconds
        .map(Duration::from_nanos)
        .ok_or_else(|| format!("invalid duration {text:?}: write it like 40s, 1m30s or 500ms"))
}

/// Reads what Go's `time.ParseDuration` reads, and fails in its words.
pub fn nanoseconds(text: &str) -> Result<i64, String> {
    let invalid = || format!("time: invalid duration {text:?}");
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    match rest {
        "" => return Err(invalid()),
        "0" => return Ok(0),
        _ => {}
    }
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut sum: i128 = 0;
    while !rest.is_empty() {
        let (number, after) = rest.split_at(
            rest.find(|character| !is_numeric(character))
                .unwrap_or(rest.len()),
        );
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return Err(invalid());
        }
        let unit;
        (unit, rest) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let size = match UNITS.iter().find(|(name, _)| *name == unit) {
            Some((_, size)) => i128::from(*size),
            None if unit.is_empty() => {
                return Err(format!("time: missing unit in duration {text:?}"));
            }
            None => return Err(format!("time: unknown unit {unit:?} in duration {text:?}")),
        };
        let whole: u64 = if whole.is_empty() {
            0
        } else {
            whole.parse().map_err(|_| invalid())?
        };
        let part = fraction.bytes().rev().fold(0, |part, digit| {
            (part + i128::from(digit - b'0') * size) / 10
        });
        sum += i128::from(whole) * size + part;
        if sum > 1 << 63 {
            return Err(invalid());
        }
    }
    i64::try_from(if text.starts_with('-') { -sum } else { sum }).map_err(|_| invalid())
}

/// As Go's `Duration.String` has it: `0s`, `1.5ms`, `10s`, `5m0s`, `1h0m1.5s`.
pub fn text(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let with = |unit: u32, name: &str| {
        let (whole, rest) = (nanos / u128::from(unit), nanos % u128::from(unit));
        let digits = unit.ilog10() as usize;
        let text = format!("{whole}.{rest:0digits$}");
        format!("{}{name}", text.trim_end_matches('0').trim_end_matches('.'))
    };
    match nanos {
        0 => return "0s".to_owned(),
        1..1_000 => return format!("{nanos}ns"),
        1_000..1_000_000 => return with(1_000, "µs"),
        1_000_000..1_000_000_000 => return with(1_000_000, "ms"),
        _ => {}
    }
    let minutes = duration.as_secs() / 60;
    let rest = duration - Duration::from_secs(minutes * 60);
    let fraction = format!("{}.{:09}", rest.as_secs(), rest.subsec_nanos());
    let seconds = fraction.trim_end_matches('0').trim_end_matches('.');
    match (minutes / 60, minutes % 60) {
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Formats an age as kubectl does, with two units at most: `45s`, `5m3s`, `2d4h`.
pub fn human_duration(seconds: i64) -> String {
    const MINUTE: i64 = 60;
    const HOUR: i64 = 60 * MINUTE;
    const DAY: i64 = 24 * HOUR;
    const YEAR: i64 = 365 * DAY;
    let two = |whole: i64, unit: char, rest: i64, rest_unit: char| match rest {
        0 => format!("{whole}{unit}"),
        rest => format!("{whole}{unit}{rest}{rest_unit}"),
    };
    match seconds {
        // a clock may run a little ahead of the one that wrote the time
        ..-1 => "<invalid>".to_owned(),
        -1 => "0s".to_owned(),
        _ if seconds < 2 * MINUTE => format!("{seconds}s"),
        _ if seconds < 10 * MINUTE => two(seconds / MINUTE, 'm', seconds % MINUTE, 's'),
        _ if seconds < 3 * HOUR => format!("{}m", seconds / MINUTE),
        _ if seconds < 8 * HOUR => two(seconds / HOUR, 'h', seconds % HOUR / MINUTE, 'm'),
        _ if seconds < 2 * DAY => format!("{}h", seconds / HOUR),
        _ if seconds < 8 * DAY => two(seconds / DAY, 'd', seconds % DAY / HOUR, 'h'),
        _ if seconds < 2 * YEAR => format!("{}d", seconds / DAY),
        _ if seconds < 8 * YEAR => two(seconds / YEAR, 'y', seconds % YEAR / DAY, 'd'),
        _ => format!("{}y", seconds / YEAR),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        let cases = [
            ("0", 0),
            ("40s", 40_000),
            ("1m30s", 90_000),
            ("500ms", 500),
            ("1.5h", 5_400_000),
        ];
        for (text, milliseconds) in cases {
            assert_eq!(
                parse(text),
                Ok(Duration::from_millis(milliseconds)),
                "{text}"
            );
        }
        for text in ["", "40", "s", "-1s", "1d", "1m30"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_read_as_go_writes_them() {
        let table = [
            (Duration::ZERO, "0s"),
            (Duration::from_nanos(7), "7ns"),
            (Duration::from_nanos(1_500), "1.5µs"),
            (Duration::from_millis(20), "20ms"),
            (Duration::from_secs(10), "10s"),
            (Duration::from_millis(80_250), "1m20.25s"),
            (Duration::from_secs(7_200), "2h0m0s"),
        ];
        for (duration, expected) in table {
            assert_eq!(text(duration), expected);
            assert_eq!(parse(expected), Ok(duration), "{expected}");
        }
    }

    #[test]
    fn signs_fractions_and_errors_are_gos() {
        for (text, expected) in [
            ("-1.5s", -1_500_000_000),
            ("+.3us", 300),
            ("1.h", 3_600_000_000_000),
            ("-0", 0),
        ] {
            assert_eq!(nanoseconds(text), Ok(expected), "{text}");
        }
        for (text, expected) in [
            ("1", "missing unit in"),
            ("1d", "unknown unit \"d\" in"),
            ("--1s", "invalid"),
            ("9999999h", "invalid"),
        ] {
            assert_eq!(
                nanoseconds(text),
                Err(format!("time: {expected} duration {text:?}"))
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn what_is_written_is_read_again(nanos in 0..i64::MAX as u64, noise in "[-+.0-9hmsµun]{0,30}") {
            assert_eq!(parse(&text(Duration::from_nanos(nanos))), Ok(Duration::from_nanos(nanos)));
            let _ = parse(&noise);
        }
    }
}
