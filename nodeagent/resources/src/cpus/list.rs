//! Sets of CPUs in the kernel's list format, such as `0-3,8`.

use std::collections::BTreeSet;

pub type CpuSet = BTreeSet<u16>;

pub fn parse(text: &str) -> Result<CpuSet, String> {
    let mut cpus = CpuSet::new();
    for range in text.trim().split_terminator(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.trim().parse::<u16>(), last.trim().parse::<u16>()) {
            (Ok(first), Ok(last)) if first <= last => cpus.extend(first..=last),
            _ => return Err(format!("invalid value {text:?}: expected CPU numbers and ranges, such as 0-1,4")),
        }
    }
    Ok(cpus)
}

pub fn text(cpus: &CpuSet) -> String {
    cpus.iter().map(u16::to_string).collect::<Vec<_>>().join(",")
}
