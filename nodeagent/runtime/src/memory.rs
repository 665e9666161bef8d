//! How near a cgroup is to its memory limit.

use super::Runtime;
use super::cgroup::Cgroups;

impl Runtime {
    /// The bytes that the kernel cannot take back from a cgroup, and its limit.
    pub fn memory_of(&self, cgroup: &str) -> Option<(u64, u64)> {
        read(&self.inner.cgroups, cgroup)
    }
}

/// Upstream's working set includes the active page cache, for which pods that only read files are
/// evicted (kubernetes#43916).
fn read(cgroups: &Cgroups, group: &str) -> Option<(u64, u64)> {
    let (usage, limit, caches): (_, _, &[&str]) = match cgroups.is_unified() {
        true => (
            "memory.current",
            "memory.max",
            &["inactive_file", "active_file", "slab_reclaimable"],
        ),
        false => (
            "memory.usage_in_bytes",
            "memory.limit_in_bytes",
            &["total_inactive_file", "total_active_file"],
        ),
    };
    let number = |file| cgroups.read(group, file)?.trim().parse::<u64>().ok();
    let counts = cgroups.read(group, "memory.stat")?;
    let cached = counts
        .lines()
        .filter_map(|line| line.split_once(' '))
        .filter(|(name, _)| caches.contains(name));
    let cached: u64 = cached
        .filter_map(|(_, bytes)| bytes.parse::<u64>().ok())
        .sum();
    // Version 1 does not tell the caches of directories and inodes from the kernel's other memory.
    let of_kernel = number("memory.kmem.usage_in_bytes").unwrap_or_default();
    Some((
        number(usage)?.saturating_sub(cached + of_kernel),
        number(limit).unwrap_or(u64::MAX),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_do_not_count_on_version_two() {
        let root = tempfile::tempdir().expect("a directory");
        let counts =
            "anon 500\nshmem 90\ninactive_file 100\nactive_file 200\nslab_reclaimable 10\n";
        for (file, text) in [
            ("memory.current", "900\n"),
            ("memory.max", "max\n"),
            ("memory.stat", counts),
        ] {
            std::fs::write(root.path().join(file), text).expect("written");
        }
        let cgroups = Cgroups::from_mountinfo(&format!(
            "3 2 0:9 / {} rw - cgroup2 cgroup2 rw",
            root.path().display()
        ));
        assert_eq!(read(&cgroups, "/"), Some((590, u64::MAX)));
    }
}
