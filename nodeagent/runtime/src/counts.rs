//! What the kernel counts of a container beside its usage, by the same names on both versions of
//! cgroups.

use std::collections::{BTreeMap, HashMap};

use super::cgroup::Cgroups;

/// Times are nanoseconds, and sizes bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Count {
    Periods,
    ThrottledPeriods,
    ThrottledTime,
    Resident,
    Cache,
    Swap,
    PageFaults,
    MajorPageFaults,
    KilledForMemory,
    Reads,
    Writes,
    BytesRead,
    BytesWritten,
}

/// A file, and the word in it that a number follows. A file of one number has no word.
type Source = (&'static str, &'static str);

const SERVICED: &str = "blkio.throttle.io_serviced";
const SERVICE_BYTES: &str = "blkio.throttle.io_service_bytes";

/// On version 1, and on version 2.
const SOURCES: [(Count, Source, Source); 13] = [
    (
        Count::Periods,
        ("cpu.stat", "nr_periods"),
        ("cpu.stat", "nr_periods"),
    ),
    (
        Count::ThrottledPeriods,
        ("cpu.stat", "nr_throttled"),
        ("cpu.stat", "nr_throttled"),
    ),
    (
        Count::ThrottledTime,
        ("cpu.stat", "throttled_time"),
        ("cpu.stat", "throttled_usec"),
    ),
    (
        Count::Resident,
        ("memory.stat", "total_rss"),
        ("memory.stat", "anon"),
    ),
    (
        Count::Cache,
        ("memory.stat", "total_cache"),
        ("memory.stat", "file"),
    ),
    (
        Count::Swap,
        ("memory.stat", "total_swap"),
        ("memory.swap.current", ""),
    ),
    (
        Count::PageFaults,
        ("memory.stat", "total_pgfault"),
        ("memory.stat", "pgfault"),
    ),
    (
        Count::MajorPageFaults,
        ("memory.stat", "total_pgmajfault"),
        ("memory.stat", "pgmajfault"),
    ),
    (
        Count::KilledForMemory,
        ("memory.oom_control", "oom_kill"),
        ("memory.events", "oom_kill"),
    ),
    (Count::Reads, (SERVICED, "Read"), ("io.stat", "rios")),
    (Count::Writes, (SERVICED, "Write"), ("io.stat", "wios")),
    (
        Count::BytesRead,
        (SERVICE_BYTES, "Read"),
        ("io.stat", "rbytes"),
    ),
    (
        Count::BytesWritten,
        (SERVICE_BYTES, "Write"),
        ("io.stat", "wbytes"),
    ),
];

#[derive(Clone, Debug, Default)]
pub struct Counts {
    sums: BTreeMap<Count, u64>,
    /// What is counted for each disk, with the disk's `MAJOR:MINOR`.
    of_disks: Vec<(Count, String, u64)>,
}

impl Counts {
    /// Nothing of what this kernel does not count.
    pub fn get(&self, count: Count) -> Option<u64> {
        self.sums.get(&count).copied()
    }

    /// Returns a counter's value for each disk, with the disk's path, such as `/dev/sda`. The
    /// kernel omits a disk for which it has counted nothing; if no disk is listed, the result is a
    /// zero for the disk `usual`.
    pub fn by_disk(&self, count: Count, usual: &str) -> Vec<(String, u64)> {
        let listed = self.of_disks.iter().filter(|(of, ..)| *of == count);
        let listed: Vec<_> = listed
            .map(|(_, disk, value)| (disk_path(disk), *value))
            .collect();
        if listed.is_empty() {
            self.get(count)
                .map(|sum| (disk_path(usual), sum))
                .into_iter()
                .collect()
        } else {
            listed
        }
    }

    pub(super) fn read(cgroups: &Cgroups, group: &str) -> Counts {
        Counts::from_files(cgroups.is_unified(), |file| cgroups.read(group, file))
    }

    fn from_files(is_unified: bool, read: impl Fn(&str) -> Option<String>) -> Counts {
        let mut files = HashMap::new();
        let mut counts = Counts::default();
        for (count, one, two) in SOURCES {
            let (file, word) = if is_unified { two } else { one };
            if let Some(text) = files.entry(file).or_insert_with(|| read(file)) {
                let unit = if word.ends_with("_usec") { 1000 } else { 1 };
                counts
                    .sums
                    .insert(count, sum(text, word).saturating_mul(unit));
                for (disk, rest) in text.lines().filter_map(|line| line.split_once(' ')) {
                    if disk.contains(':') && rest.split([' ', '=']).any(|one| one == word) {
                        counts
                            .of_disks
                            .push((count, disk.to_owned(), sum(rest, word)));
                    }
                }
            }
        }
        counts
    }
}

/// Returns the device path of the disk `MAJOR:MINOR`.
pub fn disk_path(disk: &str) -> String {
    let facts =
        std::fs::read_to_string(format!("/sys/dev/block/{disk}/uevent")).unwrap_or_default();
    let name = facts.lines().find_map(|line| line.strip_prefix("DEVNAME="));
    name.map_or_else(|| disk.to_owned(), |name| format!("/dev/{name}"))
}

/// Returns the sum of a counter over all disks, in a file that has a line for each disk.
fn sum(text: &str, word: &str) -> u64 {
    let words = || text.split([' ', '\n', '=']);
    let pairs = std::iter::once("").chain(words()).zip(words());
    pairs
        .filter(|(before, _)| *before == word)
        .filter_map(|(_, number)| number.parse::<u64>().ok())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_say_the_same() {
        let one = [
            ("cpu.stat", "nr_periods 9\nthrottled_time 7000\n"),
            (
                "memory.stat",
                "rss 1\ntotal_rss 40\ntotal_rss_huge 2\ntotal_swap 5\n",
            ),
            (
                SERVICE_BYTES,
                "8:0 Read 100\n8:0 Write 1\n8:16 Read 20\nTotal 121\n",
            ),
        ];
        let two = [
            ("cpu.stat", "nr_periods 9\nthrottled_usec 7\n"),
            ("memory.stat", "anon 40\nanon_thp 2\n"),
            ("memory.swap.current", "5\n"),
            (
                "io.stat",
                "8:0 rbytes=100 wbytes=1\n8:16 rbytes=20 wbytes=0\n",
            ),
        ];
        for (is_unified, files) in [(false, &one[..]), (true, &two[..])] {
            let read = |file: &str| {
                files
                    .iter()
                    .find(|(name, _)| *name == file)
                    .map(|(_, text)| (*text).to_owned())
            };
            let counts = Counts::from_files(is_unified, read);
            let asked = [
                Count::ThrottledTime,
                Count::Resident,
                Count::Swap,
                Count::BytesRead,
                Count::KilledForMemory,
            ];
            assert_eq!(
                asked.map(|count| counts.get(count)),
                [Some(7000), Some(40), Some(5), Some(120), None]
            );
            let read = counts
                .of_disks
                .iter()
                .filter(|(count, ..)| *count == Count::BytesRead);
            assert!(
                read.map(|(_, disk, bytes)| (disk.as_str(), *bytes))
                    .eq([("8:0", 100), ("8:16", 20)])
            );
        }
    }
}
