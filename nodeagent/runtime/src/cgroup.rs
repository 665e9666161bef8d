//! Control groups of pods, on version 1, 2, or both at once; through the file system, without
//! systemd.
//!
//! runc makes and removes those of containers. What is here is the pod's, and reading.

use std::path::{Path, PathBuf};
use std::{fs, io};

use keelson_files::mounts::{self, Mount};
use nodeagent_host::untrusted::if_found;

use super::{Error, Resources, Usage};

const DEFAULT_PERIOD: u64 = 100_000;
/// The controllers of version 2 that are enabled below each group.
const DELEGATED: [&str; 5] = ["+cpu", "+memory", "+pids", "+cpuset", "+hugetlb"];

/// Where the controllers are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cgroups {
    /// Version 1: (controllers of the hierarchy, mount point).
    hierarchies: Vec<(Vec<String>, PathBuf)>,
    /// Version 2.
    unified: Option<PathBuf>,
}

impl Cgroups {
    pub fn discover() -> Result<Self, Error> {
        Ok(Self::from_mounts(
            mounts::read().map_err(Error::io("reading", mounts::TABLE))?,
        ))
    }

    #[cfg(test)]
    pub(super) fn from_mountinfo(text: &str) -> Self {
        Self::from_mounts(mounts::parse(text.as_bytes()))
    }

    fn from_mounts(mounts: Vec<Mount>) -> Self {
        let mut cgroups = Cgroups {
            hierarchies: Vec::new(),
            unified: None,
        };
        for mount in mounts {
            match mount.file_system.as_str() {
                "cgroup2" => cgroups.unified = Some(mount.point),
                "cgroup" => cgroups.hierarchies.push((mount.options, mount.point)),
                _ => {}
            }
        }
        cgroups
    }

    /// True where limits are set through version 2: a hybrid host has its controllers in version 1.
    pub fn is_unified(&self) -> bool {
        self.unified.is_some()
            && self.hierarchy("memory").is_none()
            && self.hierarchy("cpu").is_none()
    }

    /// Whether the kernel counts what a group has in swap, so that it can be limited.
    pub fn counts_swap(&self) -> bool {
        if !self.is_unified() {
            return self
                .hierarchy("memory")
                .is_some_and(|root| root.join("memory.memsw.limit_in_bytes").exists());
        }
        // The root group has no limits.
        let groups = self
            .unified
            .iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten();
        groups
            .map(|group| group.path())
            .any(|group| group.join("memory.swap.max").exists())
    }

    fn hierarchy(&self, controller: &str) -> Option<&Path> {
        self.hierarchies
            .iter()
            .find(|(controllers, _)| controllers.iter().any(|one| one == controller))
            .map(|(_, path)| path.as_path())
    }

    /// Makes the group with all its parents, and sets what `resources` says.
    pub fn ensure(&self, group: &str, resources: &Resources) -> Result<(), Error> {
        let relative = group.trim_start_matches('/');
        if self.is_unified() {
            return self.ensure_unified(relative, resources);
        }
        // A pod can be measured, frozen and limited before runc has created anything for it.
        for controller in ["cpu", "cpuacct", "freezer", "hugetlb", "memory", "pids"] {
            let Some(root) = self.hierarchy(controller) else {
                continue;
            };
            let path = root.join(relative);
            fs::create_dir_all(&path).map_err(Error::io("creating cgroup", &path))?;
            for (file, value) in version_one(controller, resources) {
                write(&path.join(file), &value)?;
            }
        }
        Ok(())
    }

    fn ensure_unified(&self, relative: &str, resources: &Resources) -> Result<(), Error> {
        let Some(root) = &self.unified else {
            return Ok(());
        };
        let mut path = root.clone();
        for part in relative.split('/') {
            // A controller that the parent does not have is one that limits cannot be set of: that
            // is said below.
            for controller in DELEGATED {
                let _ = keelson_files::overwrite(path.join("cgroup.subtree_control"), controller);
            }
            path.push(part);
            match fs::create_dir(&path) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(Error::io("creating cgroup", &path)(error));
                }
                _ => {}
            }
        }
        for controller in DELEGATED {
            let _ = keelson_files::overwrite(path.join("cgroup.subtree_control"), controller);
        }
        for (file, value) in version_two(resources) {
            write(&path.join(file), &value)?;
        }
        Ok(())
    }

    /// Makes the group of all pods, and gives it its share of the CPUs beside the machine's other
    /// processes.
    ///
    /// A weight counts only among siblings, so the groups above get it too if they are Keelson's
    /// own. Others are the administrator's.
    pub(super) fn weigh_against_host(&self, group: &str, shares: u64) -> Result<(), Error> {
        self.ensure(group, &Resources::default())?;
        let (file, value) = if self.is_unified() {
            ("cpu.weight", weight_against_host(shares))
        } else {
            ("cpu.shares", shares)
        };
        let relative = group.trim_matches('/');
        let top = relative.split('/').next().unwrap_or_default();
        let is_own = top.trim_end_matches(|letter: char| letter.is_ascii_digit()) == "keelson";
        let above = relative
            .match_indices('/')
            .map(|(end, _)| &relative[..end])
            .filter(|_| is_own);
        above
            .chain([relative])
            .try_for_each(|group| self.set(group, file, &value.to_string()))
    }

    /// Whether a controller can be used. A hybrid host may have it in version 2, where runc does
    /// not use it.
    pub fn has(&self, controller: &str) -> bool {
        let in_unified = || {
            self.read("", "cgroup.controllers")
                .is_some_and(|all| all.contains(controller))
        };
        if self.is_unified() {
            in_unified()
        } else {
            self.hierarchy(controller).is_some()
        }
    }

    /// Writes one file of a group, wherever its controller is. A group that does not exist, or no
    /// longer does, is no error.
    pub fn set(&self, group: &str, file: &str, value: &str) -> Result<(), Error> {
        let controller = file.split('.').next().unwrap_or_default();
        let Some(directory) = self.directory(group, controller) else {
            return Ok(());
        };
        write(&directory.join(file), value).or_else(|error| {
            if directory.exists() {
                Err(error)
            } else {
                Ok(())
            }
        })
    }

    /// Limits what a group uses and what it reserves of the pages of one size, such as `2MB`. Older
    /// kernels count no reservations.
    pub fn limit_huge_pages(&self, group: &str, size: &str, bytes: i64) -> Result<(), Error> {
        let (root, limit) = match self.is_unified() {
            true => (self.unified.as_deref(), "max"),
            false => (self.hierarchy("hugetlb"), "limit_in_bytes"),
        };
        let Some(root) = root else { return Ok(()) };
        let files = [
            format!("hugetlb.{size}.{limit}"),
            format!("hugetlb.{size}.rsvd.{limit}"),
        ];
        let paths = files
            .iter()
            .map(|file| root.join(group.trim_start_matches('/')).join(file));
        paths
            .filter(|path| path.exists())
            .try_for_each(|path| write(&path, &bytes.to_string()))
    }

    /// With all groups below; those that still hold a process stay and are an error.
    pub fn remove(&self, group: &str) -> Result<(), Error> {
        for root in self.roots() {
            remove_tree(&root.join(group.trim_start_matches('/')))?;
        }
        Ok(())
    }

    /// Names of the groups directly below, in any hierarchy.
    pub fn children(&self, group: &str) -> Vec<String> {
        let mut names = Vec::new();
        for root in self.roots() {
            let Ok(entries) = fs::read_dir(root.join(group.trim_start_matches('/'))) else {
                continue;
            };
            for entry in entries.flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) && !names.contains(&name) {
                    names.push(name);
                }
            }
        }
        names
    }

    fn roots(&self) -> impl Iterator<Item = &Path> {
        self.hierarchies
            .iter()
            .map(|(_, path)| path.as_path())
            .chain(self.unified.as_deref())
    }

    /// Has the kernel killed a process of the group for want of memory?
    pub fn was_oom_killed(&self, group: &str) -> bool {
        let relative = group.trim_start_matches('/');
        let files = [
            self.hierarchy("memory")
                .map(|root| root.join(relative).join("memory.oom_control")),
            self.unified
                .as_ref()
                .map(|root| root.join(relative).join("memory.events")),
        ];
        files
            .into_iter()
            .flatten()
            .filter_map(|file| fs::read_to_string(file).ok())
            .any(|text| {
                text.lines().any(|line| {
                    line.strip_prefix("oom_kill ")
                        .is_some_and(|count| count.trim() != "0")
                })
            })
    }

    /// A file of the group, from wherever its controller is.
    pub fn read(&self, group: &str, file: &str) -> Option<String> {
        fs::read_to_string(self.directory(group, file.split('.').next()?)?.join(file)).ok()
    }

    /// The group's directory in the hierarchy that has the controller.
    pub fn directory(&self, group: &str, controller: &str) -> Option<PathBuf> {
        let root = if self.is_unified() {
            self.unified.as_deref()
        } else {
            self.hierarchy(controller)
        }?;
        Some(root.join(group.trim_start_matches('/')))
    }

    pub fn usage(&self, group: &str) -> Option<Usage> {
        let relative = group.trim_start_matches('/');
        let number = |path: PathBuf| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
        let field = |path: PathBuf, name: &str| {
            let text = fs::read_to_string(path).ok()?;
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
        };
        let mut usage = Usage::default();
        let inactive;
        if self.is_unified() {
            let path = self.unified.as_ref()?.join(relative);
            usage.cpu_nanoseconds = field(path.join("cpu.stat"), "usage_usec ")? * 1000;
            usage.memory_bytes = number(path.join("memory.current"))?;
            inactive = field(path.join("memory.stat"), "inactive_file ").unwrap_or_default();
            usage.pids = number(path.join("pids.current")).unwrap_or_default();
        } else {
            let memory = self.hierarchy("memory")?.join(relative);
            usage.cpu_nanoseconds = number(
                self.hierarchy("cpuacct")?
                    .join(relative)
                    .join("cpuacct.usage"),
            )?;
            usage.memory_bytes = number(memory.join("memory.usage_in_bytes"))?;
            inactive =
                field(memory.join("memory.stat"), "total_inactive_file ").unwrap_or_default();
            let pids = self
                .hierarchy("pids")
                .map(|root| root.join(relative).join("pids.current"));
            usage.pids = pids.and_then(number).unwrap_or_default();
        }
        usage.memory_working_set_bytes = usage.memory_bytes.saturating_sub(inactive);
        Some(usage)
    }
}

fn write(path: &Path, value: &str) -> Result<(), Error> {
    keelson_files::overwrite(path, value).map_err(Error::io("writing", path))
}

fn version_one(controller: &str, resources: &Resources) -> Vec<(&'static str, String)> {
    let mut files = Vec::new();
    match controller {
        "cpu" => {
            files.extend(
                resources
                    .cpu_shares
                    .map(|shares| ("cpu.shares", shares.to_string())),
            );
            if let Some(quota) = resources.cpu_quota {
                files.push((
                    "cpu.cfs_period_us",
                    resources.cpu_period.unwrap_or(DEFAULT_PERIOD).to_string(),
                ));
                files.push(("cpu.cfs_quota_us", quota.to_string()));
            }
        }
        "memory" => {
            files.extend(
                resources
                    .memory_limit
                    .map(|limit| ("memory.limit_in_bytes", limit.to_string())),
            );
        }
        "pids" => files.extend(
            resources
                .pids_limit
                .map(|limit| ("pids.max", limit.to_string())),
        ),
        _ => {}
    }
    files
}

fn version_two(resources: &Resources) -> Vec<(&'static str, String)> {
    // Below zero: no limit.
    let amount = |limit: i64| {
        if limit < 0 {
            "max".to_string()
        } else {
            limit.to_string()
        }
    };
    let mut files = Vec::new();
    files.extend(
        resources
            .cpu_shares
            .map(|shares| ("cpu.weight", weight(shares).to_string())),
    );
    if let Some(quota) = resources.cpu_quota {
        let period = resources.cpu_period.unwrap_or(DEFAULT_PERIOD);
        files.push(("cpu.max", format!("{} {period}", amount(quota))));
    }
    files.extend(
        resources
            .memory_limit
            .map(|limit| ("memory.max", amount(limit))),
    );
    files.extend(
        resources
            .pids_limit
            .map(|limit| ("pids.max", limit.to_string())),
    );
    files
}

/// Converts shares of 2..=262144 to weights of 1..=10000 for a group that competes with the
/// machine's services.
///
/// This is the curve of runc since 1.3.2 (opencontainers/runc#4772). It gives the 1024 shares of
/// one CPU the weight 100, which a service has by default.
fn weight_against_host(shares: u64) -> u64 {
    let bits = (shares.clamp(2, 262_144) as f64).log2();
    10_f64.powf((bits - 1.0) * (bits + 126.0) / 612.0).ceil() as u64
}

/// Converts the same ranges for pods and their classes, which compete only with each other.
///
/// This is the straight line that the kubelet uses. It keeps the ratios of requests, where the
/// curve would favor many small pods.
fn weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9_999 / 262_142
}

fn remove_tree(path: &Path) -> Result<(), Error> {
    // runc has usually removed the groups below.
    if if_found(fs::remove_dir(path)).is_ok() {
        return Ok(());
    }
    let listed = if_found(fs::read_dir(path)).map_err(Error::io("listing cgroup", path))?;
    let Some(entries) = listed else { return Ok(()) };
    for entry in entries.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_tree(&entry.path())?;
        }
    }
    if_found(fs::remove_dir(path))
        .map(drop)
        .map_err(Error::io("removing cgroup", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "\
30 25 0:26 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755
31 30 0:27 / /sys/fs/cgroup/cpu rw,relatime shared:9 - cgroup cgroup rw,cpu
32 30 0:28 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
33 30 0:29 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw";

    #[test]
    fn a_hybrid_host_limits_through_version_one() {
        let cgroups = Cgroups::from_mountinfo(HYBRID);
        assert!(!cgroups.is_unified());
        assert_eq!(
            cgroups.hierarchy("memory"),
            Some(Path::new("/sys/fs/cgroup/memory"))
        );
        assert_eq!(cgroups.roots().count(), 3);
        let unified =
            Cgroups::from_mountinfo("33 30 0:29 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw");
        assert!(unified.is_unified());
    }

    #[test]
    fn a_file_is_set_in_either_version_unless_its_group_is_gone() {
        for (mount, file) in [
            ("cgroup cgroup rw,cpuset", "cpuset.cpus"),
            ("cgroup2 cgroup2 rw", "cpuset.cpus"),
            ("cgroup2 cgroup2 rw", "memory.swap.max"),
        ] {
            let root = tempfile::tempdir().expect("a directory");
            fs::create_dir(root.path().join("pod")).expect("made");
            let cgroups = Cgroups::from_mountinfo(&format!(
                "1 0 0:1 / {} rw - {mount}",
                root.path().display()
            ));
            for (group, expected) in [("/pod", Some("1")), ("/gone", None)] {
                cgroups.set(group, file, "1").expect("no error");
                assert_eq!(cgroups.read(group, file).as_deref(), expected);
            }
        }
    }

    #[test]
    fn all_pods_have_their_weight_up_to_the_top_of_keelsons_groups() {
        for (mount, file, value) in [
            ("cgroup2 cgroup2 rw", "cpu.weight", "174"),
            ("cgroup cgroup rw,cpu", "cpu.shares", "2048"),
        ] {
            for (top, above) in [
                ("keelson", Some(value)),
                ("keelson12", Some(value)),
                ("system.slice", None),
            ] {
                let root = tempfile::tempdir().expect("a directory");
                let cgroups = Cgroups::from_mountinfo(&format!(
                    "1 0 0:1 / {} rw - {mount}",
                    root.path().display()
                ));
                let groups = [
                    "/".to_owned(),
                    format!("/{top}"),
                    format!("/{top}/n"),
                    format!("/{top}/n/kubepods"),
                ];
                cgroups
                    .weigh_against_host(&groups[3], 2048)
                    .expect("written");
                let found = groups.map(|group| cgroups.read(&group, file));
                assert_eq!(
                    found.each_ref().map(Option::as_deref),
                    [None, above, above, Some(value)],
                    "{top}"
                );
            }
        }
        assert_eq!(
            [0, 2, 1024, 4096, 262_144].map(weight_against_host),
            [1, 1, 100, 303, 10_000]
        );
    }

    #[test]
    fn resources_become_files() {
        let resources = Resources {
            cpu_shares: Some(1024),
            cpu_quota: Some(50_000),
            memory_limit: Some(1 << 20),
            ..Resources::default()
        };
        assert_eq!(
            version_one("cpu", &resources),
            [
                ("cpu.shares", "1024".to_string()),
                ("cpu.cfs_period_us", "100000".to_string()),
                ("cpu.cfs_quota_us", "50000".to_string())
            ]
        );
        assert_eq!(
            version_two(&resources)[..2],
            [
                ("cpu.weight", "39".to_string()),
                ("cpu.max", "50000 100000".to_string())
            ]
        );
        assert_eq!((weight(2), weight(262_144)), (1, 10_000));
    }
}
