//! The node's CPUs, which are those that the top cgroup may use: all of a machine, and the cpuset
//! of a container.
//!
//! The agent's own affinity and cgroup do not count. A host that keeps its services on a few CPUs
//! (`CPUAffinity=`, `AllowedCPUs=`, `isolcpus`) does so to leave the others to pods.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use nix::sched::{self, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

const TOP_CGROUP: &str = "/sys/fs/cgroup";

pub type CpuSet = BTreeSet<u16>;

/// Parses the kernel's list format, such as `0-3,8`.
pub fn parse(text: &str) -> Result<CpuSet, String> {
    let mut cpus = CpuSet::new();
    for range in text.trim().split_terminator(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.trim().parse::<u16>(), last.trim().parse::<u16>()) {
            (Ok(first), Ok(last)) if first <= last => cpus.extend(first..=last),
            _ => {
                return Err(format!(
                    "invalid value {text:?}: expected CPU numbers and ranges, such as 0-1,4"
                ));
            }
        }
    }
    Ok(cpus)
}

/// Returns the online CPUs on which pods can run.
pub fn of_node() -> io::Result<CpuSet> {
    cpuset(Path::new(TOP_CGROUP)).map_or_else(widest_affinity, Ok)
}

/// Returns the node's capacity in CPUs. A container's CPU quota lowers it.
pub(super) fn count() -> io::Result<usize> {
    Ok(of_node()?
        .len()
        .min(quota(Path::new(TOP_CGROUP)).unwrap_or(usize::MAX)))
}

fn cpuset(top: &Path) -> Option<CpuSet> {
    let read = |file| {
        parse(&std::fs::read_to_string(top.join(file)).ok()?)
            .ok()
            .filter(|cpus| !cpus.is_empty())
    };
    ["cpuset.cpus.effective", "cpuset/cpuset.effective_cpus"]
        .into_iter()
        .find_map(read)
}

/// Returns the quota in whole CPUs, and at least one. The files say `max` or -1 if there is none.
fn quota(top: &Path) -> Option<usize> {
    let files = ["cpu.max", "cpu/cpu.cfs_quota_us", "cpu/cpu.cfs_period_us"];
    let text: String = files
        .iter()
        .flat_map(|file| std::fs::read_to_string(top.join(file)))
        .collect();
    let mut numbers = text
        .split_whitespace()
        .map(|word| word.parse::<usize>().ok());
    Some(numbers.next()??.checked_div(numbers.next()??)?.max(1))
}

/// Asks for all CPUs on a thread of its own, and returns those that the kernel grants. Without a
/// cpuset controller, pods get the same.
fn widest_affinity() -> io::Result<CpuSet> {
    let ask = || {
        let (this_thread, numbers, mut all) = (
            Pid::from_raw(0),
            0..sched::CpuSet::count(),
            sched::CpuSet::new(),
        );
        numbers.clone().try_for_each(|cpu| all.set(cpu))?;
        sched_setaffinity(this_thread, &all)?;
        let granted = sched_getaffinity(this_thread)?;
        Ok(numbers
            .filter(|cpu| granted.is_set(*cpu) == Ok(true))
            .flat_map(u16::try_from)
            .collect())
    };
    std::thread::Builder::new()
        .spawn(ask)?
        .join()
        .expect("system calls do not panic")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::readings::Machine;

    #[test]
    fn the_affinity_of_the_agent_does_not_count() -> io::Result<()> {
        let read = || {
            io::Result::Ok((
                Machine::read(Path::new("/"))?.cpus,
                of_node()?,
                widest_affinity()?,
            ))
        };
        let before = read()?;
        let mut one = sched::CpuSet::new();
        one.set(sched::sched_getcpu()?)?;
        sched_setaffinity(Pid::from_raw(0), &one)?;
        assert_eq!(read()?, before);
        Ok(())
    }

    #[test]
    fn the_cpuset_and_the_quota_of_a_container_count_in_either_version_of_cgroups() -> io::Result<()>
    {
        let period = ("cpu/cpu.cfs_period_us", "100000");
        let cases: [(&[_], _, _); 5] = [
            (
                &[
                    ("cpuset.cpus.effective", "2-3,6"),
                    ("cpu.max", "250000 100000"),
                ],
                Some("2,3,6"),
                Some(2),
            ),
            (
                &[("cpuset.cpus.effective", "0-7"), ("cpu.max", "max 100000")],
                Some("0-7"),
                None,
            ),
            (
                &[
                    ("cpuset/cpuset.effective_cpus", "1"),
                    ("cpu/cpu.cfs_quota_us", "50000"),
                    period,
                ],
                Some("1"),
                Some(1),
            ),
            (&[("cpu/cpu.cfs_quota_us", "-1"), period], None, None),
            (&[], None, None),
        ];
        for (files, cpus, whole_cpus) in cases {
            let top = tempfile::tempdir()?;
            ["cpu", "cpuset"]
                .iter()
                .try_for_each(|name| std::fs::create_dir(top.path().join(name)))?;
            files.iter().try_for_each(|(file, text)| {
                std::fs::write(top.path().join(file), format!("{text}\n"))
            })?;
            let cpus = cpus.and_then(|text| parse(text).ok());
            assert_eq!(
                (cpuset(top.path()), quota(top.path())),
                (cpus, whole_cpus),
                "{files:?}"
            );
        }
        Ok(())
    }
}
