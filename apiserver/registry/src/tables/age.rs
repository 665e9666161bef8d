//! How long ago something was, in the short form that kubectl prints: `45s`, `5m3s`, `2d4h`.

use keelson_formats::durations::human_duration;
use serde_json::Value;

/// Seconds since the epoch of an RFC 3339 time.
pub fn epoch_seconds(time: &Value) -> Option<i64> {
    keelson_objects::time::parse(time.as_str()?).map(|time| time.as_second())
}

/// The time since `time`, or `<unknown>`.
pub fn since(time: &Value, now: i64) -> String {
    match epoch_seconds(time) {
        Some(then) => human_duration(now - then),
        None => "<unknown>".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_kubectl_prints_them() {
        const DAY: i64 = 86_400;
        for (seconds, text) in [
            (-5, "<invalid>"),
            (-1, "0s"),
            (0, "0s"),
            (119, "119s"),
            (120, "2m"),
            (125, "2m5s"),
            (600, "10m"),
            (10_799, "179m"),
            (10_800, "3h"),
            (11_400, "3h10m"),
            (8 * 3600, "8h"),
            (2 * DAY, "2d"),
            (2 * DAY + 4 * 3600, "2d4h"),
            (8 * DAY, "8d"),
            (2 * 365 * DAY, "2y"),
            (2 * 365 * DAY + 3 * DAY, "2y3d"),
            (9 * 365 * DAY, "9y"),
        ] {
            assert_eq!(human_duration(seconds), text);
        }
    }

    #[test]
    fn a_missing_time_is_unknown() {
        assert_eq!(since(&Value::Null, 0), "<unknown>");
        assert_eq!(since(&"1970-01-01T00:01:00Z".into(), 100), "40s");
    }
}
