//! Times as people type them, and as they are shown.

use jiff::civil::{DateTime, Time};
use jiff::{Span, Timestamp, Zoned};
use keelson_terminal::{Error, Result};

/// A time without a zone is in that of `now`.
pub fn parse(text: &str, now: &Zoned) -> Result<Timestamp> {
    let zone = now.time_zone().clone();
    let ago = || {
        now.checked_sub(text.parse::<Span>().ok()?.abs())
            .ok()
            .map(|then| then.timestamp())
    };
    let unix = || {
        Timestamp::from_microsecond((text.strip_prefix('@')?.parse::<f64>().ok()? * 1e6) as i64)
            .ok()
    };
    let on_date = || {
        text.parse::<DateTime>()
            .ok()?
            .to_zoned(zone)
            .ok()
            .map(|then| then.timestamp())
    };
    let on_clock = || {
        let time = Time::strptime("%H:%M", text)
            .ok()
            .or_else(|| text.parse().ok().filter(|_| text.contains(':')))?;
        let today = now.with().time(time).build().ok()?;
        Some(
            if today <= *now {
                today
            } else {
                today.yesterday().ok()?
            }
            .timestamp(),
        )
    };
    let named = || (text == "now").then(|| now.timestamp());
    // The order matters, since 14:05:10 also parses as a time span.
    let time = text
        .parse()
        .ok()
        .or_else(named)
        .or_else(unix)
        .or_else(on_date)
        .or_else(on_clock)
        .or_else(ago);
    time.ok_or_else(|| {
        Error::new(format!("invalid time {text:?}"))
            .hint("write how long ago (10m, 1h30m, 2d), a time (14:05, '2026-01-02 14:05', 2026-01-02T14:05:00Z), or @UNIX_SECONDS")
    })
}

/// A time of the API, in this machine's zone.
pub fn shown(time: &str) -> String {
    let local = |time: Timestamp| {
        time.to_zoned(jiff::tz::TimeZone::system())
            .strftime("%F %T")
            .to_string()
    };
    time.parse().map_or_else(|_| time.to_owned(), local)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        let zone = jiff::tz::TimeZone::fixed(jiff::tz::offset(1));
        let now = "2026-01-02T12:00:00Z"
            .parse::<Timestamp>()
            .expect("a time")
            .to_zoned(zone);
        for (text, expected) in [
            ("10m", "2026-01-02T11:50:00Z"),
            ("-1h30m", "2026-01-02T10:30:00Z"),
            ("2 days ago", "2025-12-31T12:00:00Z"),
            ("9:30", "2026-01-02T08:30:00Z"),
            ("14:05:10", "2026-01-01T13:05:10Z"),
            ("2026-01-01 10:00", "2026-01-01T09:00:00Z"),
            ("2026-01-01T10:00:00.5+02:00", "2026-01-01T08:00:00.5Z"),
            ("@1767225600.25", "2026-01-01T00:00:00.25Z"),
            ("now", "2026-01-02T12:00:00Z"),
        ] {
            assert_eq!(parse(text, &now).expect(text).to_string(), expected);
        }
        for text in ["", "10", "soon", "25:00", "99999999y", "@1e99"] {
            assert!(parse(text, &now).is_err(), "{text}");
        }
    }
}
