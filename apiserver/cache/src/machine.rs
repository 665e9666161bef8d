//! How much memory this process can count on: the machine's, or less if a cgroup limits it.

use std::path::Path;

/// Returns the bytes, or `None` if neither `/proc` nor a cgroup tells. `root` is `/`, except in
/// tests.
pub(super) fn memory_bytes(root: &Path) -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let meminfo = read(&root.join("proc/meminfo"));
    let total = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"));
    let mut limits = Vec::from_iter(
        total
            .and_then(|kib| kib.trim().parse::<u64>().ok())
            .map(|kib| kib << 10),
    );
    // A line is `ID:CONTROLLERS:PATH`, without controllers in version 2 (cgroups(7)).
    for line in read(&root.join("proc/self/cgroup")).lines() {
        let (hierarchy, file, group) = match Vec::from_iter(line.splitn(3, ':'))[..] {
            [_, "", group] => ("sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        // In a container, the mount may begin at an ancestor of the group, whose path then has to
        // be left out.
        let names = Vec::from_iter(group.split('/').filter(|name| !name.is_empty()));
        let top = root.join(hierarchy);
        let own = (0..=names.len())
            .map(|hidden| top.join(names[hidden..].join("/")))
            .find(|path| path.is_dir());
        // The limit of each ancestor applies too. A group without a limit says `max`.
        for directory in own
            .iter()
            .flat_map(|own| own.ancestors())
            .take_while(|above| above.starts_with(&top))
        {
            limits.extend(read(&directory.join(file)).trim().parse::<u64>());
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_all_cgroups_counts() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(memory_bytes(root.path()), None);
        let steps = [
            (
                "proc/meminfo",
                "MemTotal:        8388608 kB\nMemFree: 1 kB\n",
                8 << 30,
            ),
            (
                "proc/self/cgroup",
                "5:cpu:/other\n4:memory:/box/a\n0::/slice/unit\n",
                8 << 30,
            ),
            ("sys/fs/cgroup/slice/unit/memory.max", "max\n", 8 << 30),
            ("sys/fs/cgroup/slice/memory.max", "4294967296\n", 4 << 30),
            (
                "sys/fs/cgroup/memory/box/a/memory.limit_in_bytes",
                "9223372036854771712\n",
                4 << 30,
            ),
            (
                "sys/fs/cgroup/memory/other/memory.limit_in_bytes",
                "1\n",
                4 << 30,
            ),
            (
                "sys/fs/cgroup/memory/memory.limit_in_bytes",
                "1073741824\n",
                1 << 30,
            ),
            (
                "proc/self/cgroup",
                "4:memory:/above/the/mount/box/a\n",
                1 << 30,
            ),
            (
                "sys/fs/cgroup/memory/box/memory.limit_in_bytes",
                "536870912\n",
                1 << 29,
            ),
        ];
        for (file, text, expected) in steps {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            assert_eq!(memory_bytes(root.path()), Some(expected), "{file}");
        }
    }
}
