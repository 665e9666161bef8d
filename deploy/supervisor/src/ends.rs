//! The recent ends of each process that nobody has asked for: crashes, and kills by the kernel.
//!
//! They are kept in a file, which commands can read while the API server is down. The count begins
//! again whenever the supervisor takes up its plan, as after `keelson up`.

use std::time::Duration;

use jiff::Timestamp;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::processes::Record;
use serde::{Deserialize, Serialize};

use crate::hangs::notes::CHANGED;

const REMEMBERED: Duration = Duration::from_secs(3600);
/// A process that has ended so often in that time is at fault. Fewer ends are only mentioned.
const REPEATED: usize = 3;

#[derive(Default, Serialize, Deserialize)]
struct Ends {
    /// These are Unix seconds, the oldest first. The back-off of restarts bounds their number.
    times: Vec<i64>,
    /// How the process ended last, such as "exited with code 1".
    last: String,
}

impl Ends {
    fn read(layout: &Layout, process: &str) -> Ends {
        let json = std::fs::read(layout.ends(process)).unwrap_or_default();
        let mut ends: Ends = serde_json::from_slice(&json).unwrap_or_default();
        ends.expire(Timestamp::now());
        ends
    }

    fn expire(&mut self, now: Timestamp) {
        let is_recent = |time: &i64| now.as_second().abs_diff(*time) < REMEMBERED.as_secs();
        self.times.retain(is_recent);
    }

    /// Returns `None` if the process has ended less often than `min_count`.
    fn describe(&self, process: &str, min_count: usize) -> Option<String> {
        let time = Timestamp::from_second(*self.times.last()?).ok()?;
        let last = format!("{process} {} at {time}", self.last);
        match self.times.len() {
            count if count < min_count => None,
            1 => Some(last),
            count => Some(format!("{last}, and has ended {count} times in an hour")),
        }
    }
}

pub(crate) fn record(layout: &Layout, process: &str, how: String) {
    let mut ends = Ends::read(layout, process);
    ends.times.push(Timestamp::now().as_second());
    ends.last = how;
    let json = serde_json::to_vec(&ends).expect("numbers and a string are JSON");
    if let Err(error) = files::write_volatile(&layout.ends(process), &json, 0o644) {
        tracing::warn!(process, %error, "`keelson why` will not show that the process has ended");
    }
    CHANGED.notify_one();
}

pub(crate) fn forget(layout: &Layout, process: &str) {
    if std::fs::remove_file(layout.ends(process)).is_ok() {
        CHANGED.notify_one();
    }
}

/// Returns a line for each process that has lately ended.
pub fn recent(layout: &Layout) -> Vec<String> {
    describe_all(layout, 1)
}

/// Returns a line for each process that ends again and again.
pub fn repeated(layout: &Layout) -> Vec<String> {
    describe_all(layout, REPEATED)
}

fn describe_all(layout: &Layout, min_count: usize) -> Vec<String> {
    let describe = |process: String| Ends::read(layout, &process).describe(&process, min_count);
    let processes = Record::names(layout).into_iter();
    processes.filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_count_for_an_hour() {
        let mut ends = Ends {
            times: vec![0, 600, 1200],
            last: "exited with code 1".to_owned(),
        };
        let mut at = |second| {
            ends.expire(Timestamp::constant(second, 0));
            [REPEATED, 1].map(|count| ends.describe("gateway", count))
        };
        let last = "gateway exited with code 1 at 1970-01-01T00:20:00Z";
        let all = format!("{last}, and has ended 3 times in an hour");
        assert_eq!(at(3599), [Some(all.clone()), Some(all)]);
        assert_eq!(at(4200), [None, Some(last.to_owned())]);
        assert_eq!(at(4800), [None, None]);
    }
}
