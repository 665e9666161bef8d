//! A cgroup that limits memory, in either version of cgroups.

use std::path::{Path, PathBuf};

use super::Result;

pub struct MemoryCap {
    group: PathBuf,
    is_unified: bool,
}

impl MemoryCap {
    /// The cgroup of the cluster in this slot, which a purge removes. The pods' cgroups are below
    /// it.
    pub fn of_cluster(slot: u64, bytes: u64) -> Result<Self> {
        let is_unified = Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
        let hierarchy = if is_unified {
            "/sys/fs/cgroup"
        } else {
            "/sys/fs/cgroup/memory"
        };
        let group = Path::new(hierarchy).join(format!("keelson{slot}"));
        std::fs::create_dir_all(group.join("system"))?;
        std::fs::write(
            group.join(if is_unified {
                "memory.max"
            } else {
                "memory.limit_in_bytes"
            }),
            bytes.to_string(),
        )?;
        Ok(Self { group, is_unified })
    }

    /// A process comes under the cap when its ID is written to this file.
    pub fn processes(&self) -> PathBuf {
        self.group.join("system/cgroup.procs")
    }

    pub fn killed_nothing(&self) -> Result<bool> {
        Ok(self
            .read("memory.events", "memory.oom_control")?
            .lines()
            .any(|line| line == "oom_kill 0"))
    }

    pub fn used(&self) -> Result<u64> {
        Ok(self
            .read("memory.current", "memory.usage_in_bytes")?
            .trim()
            .parse()?)
    }

    pub fn used_without_file_cache(&self) -> Result<u64> {
        let (figures, name) = (
            self.read("memory.stat", "memory.stat")?,
            if self.is_unified {
                "anon "
            } else {
                "total_rss "
            },
        );
        Ok(figures
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .ok_or("memory.stat lacks anonymous memory")?
            .parse()?)
    }

    fn read(&self, unified: &str, legacy: &str) -> Result<String> {
        Ok(std::fs::read_to_string(
            self.group
                .join(if self.is_unified { unified } else { legacy }),
        )?)
    }
}
