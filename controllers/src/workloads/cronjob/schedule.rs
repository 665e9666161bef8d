//! Looking back in a schedule.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use keelson_objects::cron::Schedule;

/// The last time after `after` and not after `now`.
pub fn last_time(
    schedule: &Schedule,
    after: Timestamp,
    now: Timestamp,
    zone: &TimeZone,
) -> Option<Timestamp> {
    if let Schedule::Every(period) = schedule {
        let first = schedule.next(after, zone).filter(|first| *first <= now)?;
        let periods = (now.as_second() - first.as_second()) / period.as_secs();
        return Timestamp::from_second(first.as_second() + periods * period.as_secs()).ok();
    }
    // Times are found forwards only: the search begins not long ago, and earlier if there was none.
    let mut back = SignedDuration::from_hours(1);
    loop {
        let start = now
            .checked_sub(back)
            .map_or(after, |start| start.max(after));
        let times = std::iter::successors(schedule.next(start, zone), |time| {
            schedule.next(*time, zone)
        });
        match times.take_while(|time| *time <= now).last() {
            None if start > after => back = back.saturating_mul(24),
            last => return last,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> Timestamp {
        text.parse().expect("a time")
    }

    fn zone(name: &str) -> TimeZone {
        TimeZone::get(name).expect("a time zone")
    }

    #[test]
    fn the_last_time_is_found_however_long_ago() {
        let table = [
            (
                "* * * * *",
                "2020-01-01T00:00:00Z",
                Some("2026-01-01T00:00:00Z"),
            ),
            (
                "0 0 1 7 *",
                "2020-01-01T00:00:00Z",
                Some("2025-07-01T00:00:00Z"),
            ),
            ("0 0 1 7 *", "2025-08-01T00:00:00Z", None),
            (
                "@every 1h",
                "2025-12-31T00:10:00Z",
                Some("2025-12-31T23:10:00Z"),
            ),
        ];
        for (schedule, after, expected) in table {
            let schedule_read = Schedule::parse(schedule).expect(schedule);
            let last = last_time(
                &schedule_read,
                time(after),
                time("2026-01-01T00:00:30Z"),
                &TimeZone::UTC,
            );
            assert_eq!(last, expected.map(time), "{schedule} after {after}");
        }
    }

    /// Whatever a schedule is, its next time is later, on a full minute, and the last one before
    /// the one after it.
    #[test]
    fn next_and_last_agree() {
        let mut seed = 7_u64;
        let mut random = |below: u64| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        let zones = [
            TimeZone::UTC,
            zone("Europe/Berlin"),
            zone("Asia/Kolkata"),
            zone("America/New_York"),
        ];
        for _ in 0..300 {
            let text = format!("{} */{} * {} *", random(60), random(12) + 1, random(12) + 1);
            let schedule = Schedule::parse(&text).expect(&text);
            let zone = &zones[random(4) as usize];
            let after =
                Timestamp::from_second(1_700_000_000 + random(100_000_000) as i64).expect("a time");
            let first = schedule.next(after, zone).expect("a time");
            let second = schedule.next(first, zone).expect("a time");
            assert!(
                after < first && first < second && first.as_second() % 60 == 0,
                "{text} {after}"
            );
            let before_second = Timestamp::from_second(second.as_second() - 1).expect("a time");
            assert_eq!(
                last_time(&schedule, after, before_second, zone),
                Some(first),
                "{text} {after}"
            );
        }
    }
}
