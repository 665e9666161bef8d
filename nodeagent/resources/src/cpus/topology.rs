//! Which CPUs share a core, a NUMA node or a socket, and which of them a container should get.

use std::collections::BTreeSet;
use std::fs;

use nodeagent_host::machine::cpus;

use super::list::{self, CpuSet};

#[derive(Debug, Default)]
pub struct Topology {
    pub cpus: CpuSet,
    /// Each level divides the CPUs into groups, and the coarsest comes first: sockets and NUMA
    /// nodes, then cores.
    pub(super) levels: Vec<BTreeSet<CpuSet>>,
}

impl Topology {
    /// Reads the CPUs on which the node's pods can run.
    pub fn read() -> Result<Topology, String> {
        let read = |path: &str| list::parse(&fs::read_to_string(path).ok()?).ok();
        let cpus =
            cpus::of_node().map_err(|error| format!("cannot read the machine's CPUs: {error}"))?;
        let siblings = |file: &str| -> Vec<String> {
            cpus.iter()
                .map(|cpu| format!("/sys/devices/system/cpu/cpu{cpu}/topology/{file}"))
                .collect()
        };
        let nodes = read("/sys/devices/system/node/has_cpu").unwrap_or_default();
        let nodes = nodes
            .iter()
            .map(|node| format!("/sys/devices/system/node/node{node}/cpulist"))
            .collect();
        let mut levels: Vec<BTreeSet<CpuSet>> = Vec::new();
        for files in [
            siblings("core_siblings_list"),
            nodes,
            siblings("thread_siblings_list"),
        ] {
            levels.push(
                files
                    .iter()
                    .filter_map(|file| Some(&read(file)? & &cpus))
                    .collect(),
            );
        }
        levels.sort_by_key(BTreeSet::len);
        Ok(Topology { cpus, levels })
    }

    /// Chooses `count` of the free CPUs as upstream does: whole sockets, NUMA nodes and cores while
    /// they fit, and then single threads. At each step the groups with the fewest free CPUs go
    /// first, which keeps the others whole.
    pub fn take(&self, free: &CpuSet, count: usize) -> Result<CpuSet, String> {
        if count > free.len() {
            let available = free.len();
            return Err(format!(
                "not enough cpus available to satisfy request: requested={count}, available={available}"
            ));
        }
        let threads = free.iter().map(|cpu| CpuSet::from([*cpu])).collect();
        let mut taken = CpuSet::new();
        for level in self.levels.iter().chain([&threads]) {
            let left = free - &taken;
            let mut whole: Vec<&CpuSet> = level
                .iter()
                .filter(|group| group.is_subset(&left))
                .collect();
            whole.sort_by_cached_key(|group| {
                let enclosing = self
                    .levels
                    .iter()
                    .flatten()
                    .filter(|outer| group.is_subset(outer));
                enclosing
                    .map(|outer| (outer.intersection(&left).count(), outer.first()))
                    .collect::<Vec<_>>()
            });
            for group in whole {
                if taken.len() + group.len() <= count {
                    taken.extend(group);
                }
            }
        }
        Ok(taken)
    }
}
