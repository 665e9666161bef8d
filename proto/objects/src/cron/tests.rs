use proptest::prelude::*;

use super::*;

fn next(schedule: &str, after: &str, zone: &str) -> String {
    let schedule = Schedule::parse(schedule).unwrap();
    let zone = time_zone(zone).unwrap();
    schedule
        .next(after.parse().unwrap(), &zone)
        .map_or_else(String::new, |time| time.to_string())
}

#[test]
fn schedules_are_followed() {
    let table = [
        (
            "*/15 * * * *",
            "2026-01-01T00:07:30Z",
            "2026-01-01T00:15:00Z",
        ),
        (
            "*/15 * * * *",
            "2026-01-01T00:15:00Z",
            "2026-01-01T00:30:00Z",
        ),
        (
            "5/20 * * * *",
            "2026-01-01T00:26:00Z",
            "2026-01-01T00:45:00Z",
        ),
        (
            "0 6 * * mon-fri",
            "2026-01-02T06:00:00Z",
            "2026-01-05T06:00:00Z",
        ),
        (
            "30 23 31 * *",
            "2026-01-31T23:30:00Z",
            "2026-03-31T23:30:00Z",
        ),
        ("0 0 29 2 *", "2026-01-01T00:00:00Z", "2028-02-29T00:00:00Z"),
        ("0 0 31 feb *", "2026-01-01T00:00:00Z", ""),
        // the 13th or a Friday
        (
            "0 0 13 * FRI",
            "2026-01-01T00:00:00Z",
            "2026-01-02T00:00:00Z",
        ),
        // a step makes a star a choice
        (
            "0 0 */2 * 5",
            "2026-01-01T00:00:00Z",
            "2026-01-02T00:00:00Z",
        ),
        ("@weekly", "2026-01-01T00:00:00Z", "2026-01-04T00:00:00Z"),
        (
            "@every 1h30m",
            "2026-01-01T00:00:00.7Z",
            "2026-01-01T01:30:00Z",
        ),
        (
            "@every 10ms",
            "2026-01-01T00:00:00Z",
            "2026-01-01T00:00:01Z",
        ),
    ];
    for (schedule, after, expected) in table {
        assert_eq!(
            next(schedule, after, "UTC"),
            expected,
            "{schedule} after {after}"
        );
    }
}

#[test]
fn the_clock_on_the_wall_counts() {
    let table = [
        ("0 6 * * *", "2026-07-01T00:00:00Z", "2026-07-01T04:00:00Z"),
        ("0 6 * * *", "2026-01-01T00:00:00Z", "2026-01-01T05:00:00Z"),
        // 02:30 does not come on the day on which the clocks go forward, and twice when they go
        // back
        ("30 2 * * *", "2026-03-29T00:00:00Z", "2026-03-30T00:30:00Z"),
        ("30 2 * * *", "2026-10-25T00:00:00Z", "2026-10-25T00:30:00Z"),
        ("30 2 * * *", "2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"),
    ];
    for (schedule, after, expected) in table {
        assert_eq!(
            next(schedule, after, "Europe/Rome"),
            expected,
            "{schedule} after {after}"
        );
    }
    for unknown in ["Europe/InvalidRome", "europe/rome", ""] {
        assert_eq!(
            time_zone(unknown).unwrap_err().to_string(),
            format!("unknown time zone {unknown}")
        );
    }
}

#[test]
fn mistakes_are_told_in_upstreams_words() {
    let table = [
        ("", "empty spec string"),
        ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
        ("60 * * * *", "end of range (60) above maximum (59): 60"),
        ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
        ("* * * * 7", "end of range (7) above maximum (6): 7"),
        (
            "5-1 * * * *",
            "beginning of range (5) beyond end of range (1): 5-1",
        ),
        (
            "*/0 * * * *",
            "step of range should be a positive number: */0",
        ),
        ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
        ("*/2/3 * * * *", "too many slashes: */2/3"),
        (
            "x * * * *",
            "failed to parse int from x: strconv.Atoi: parsing \"x\": invalid syntax",
        ),
        ("@sometimes", "unrecognized descriptor: @sometimes"),
        (
            "@every day",
            "failed to parse duration @every day: time: invalid duration \"day\"",
        ),
        (
            "@every 1d",
            "failed to parse duration @every 1d: time: unknown unit \"d\" in duration \"1d\"",
        ),
        (
            "TZ=Nowhere * * * * *",
            "provided bad location Nowhere: unknown time zone Nowhere",
        ),
    ];
    for (schedule, expected) in table {
        assert_eq!(
            Schedule::parse(schedule).unwrap_err().to_string(),
            expected,
            "{schedule}"
        );
    }
}

proptest! {
    #[test]
    fn no_text_is_too_odd(text in "[-*/,?@0-9a-zA-Z= .µ]{0,40}") {
        if let Ok(schedule) = Schedule::parse(&text) {
            let after = Timestamp::from_second(1_700_000_000).unwrap();
            let next = schedule.next(after, &TimeZone::UTC);
            prop_assert!(next.is_none_or(|next| next > after));
        }
    }

    /// The same as looking at one minute after the other.
    #[test]
    fn no_time_is_missed(minute in 0..60u8, hour in 0..24u8, weekday in 0..7u8, after in 1_700_000_000..1_800_000_000i64) {
        let schedule = Schedule::parse(&format!("{minute} {hour} * * {weekday}")).unwrap();
        let zone = time_zone("America/New_York").unwrap();
        let matches = |second: i64| {
            let time = Timestamp::from_second(second).unwrap().to_zoned(zone.clone());
            (time.minute(), time.hour()) == (minute as i8, hour as i8)
                && time.weekday().to_sunday_zero_offset() == weekday as i8
        };
        let first = (after / 60 + 1) * 60;
        let expected = (first..).step_by(60).find(|second| matches(*second)).unwrap();
        let found = schedule.next(Timestamp::from_second(after).unwrap(), &zone).unwrap();
        prop_assert_eq!(found.as_second(), expected);
    }
}
