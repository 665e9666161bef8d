//! Whether a container or a pod still has processes, which only its cgroup can show.
//!
//! containerd reports an exit for every task of a shim that has died, also where it then fails to
//! kill them (`cleanupAfterDeadShim`), and a killed process stays for as long as it waits for a
//! disk.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use keelson_process::Backoff;
use nix::libc::{ENODEV, ENOENT, EOPNOTSUPP, SIGKILL};
use tokio::time::Instant;

use super::{ContainerFilter, Error, Runtime, processes};

/// How long killed processes may stay before the caller gets an error.
const EMPTY_TIMEOUT: Duration = Duration::from_secs(10);
const EMPTY_POLLS: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));

/// What the kernel shows of a cgroup and those below it.
pub enum Occupancy {
    Empty,
    Occupied(Vec<u32>),
    Unknown(io::Error),
}

/// Proof that the kernel has shown a cgroup without processes. What must not happen beside them
/// takes it as an argument.
pub struct Emptied(());

impl Runtime {
    /// Returns a directory that lists the processes of the cgroup.
    pub fn cgroup_directory(&self, group: &str) -> Option<PathBuf> {
        self.inner
            .cgroups
            .directory(group, "memory")
            .or(self.inner.cgroups.directory(group, "cpu"))
    }

    pub(super) fn occupancy(&self, group: &str) -> Occupancy {
        let directory = self.cgroup_directory(group);
        match directory
            .ok_or_else(|| io::Error::other("no cgroups are mounted"))
            .and_then(|path| pids_below(&path))
        {
            Ok(pids) if pids.is_empty() => Occupancy::Empty,
            Ok(pids) => Occupancy::Occupied(pids),
            Err(error) => Occupancy::Unknown(error),
        }
    }

    /// The oldest process of a container's cgroup, or 0, for when the shim does not name the first
    /// process.
    pub(super) fn first_process(&self, group: &str) -> u32 {
        let Occupancy::Occupied(pids) = self.occupancy(group) else {
            return 0;
        };
        pids.into_iter()
            .filter_map(|pid| Some((processes::started_at(pid)?, pid)))
            .min()
            .map_or(0, |(_, pid)| pid)
    }

    /// Kills the processes of a cgroup until it has none.
    pub async fn empty_cgroup(&self, group: &str) -> Result<Emptied, Error> {
        let (deadline, mut polls) = (Instant::now() + EMPTY_TIMEOUT, EMPTY_POLLS);
        loop {
            let pids = match self.occupancy(group) {
                Occupancy::Empty => return Ok(Emptied(())),
                Occupancy::Occupied(pids) => pids,
                Occupancy::Unknown(error) => {
                    return Err(Error::io("reading the processes of cgroup", group)(error));
                }
            };
            if Instant::now() > deadline {
                return Err(Error::Oci(format!(
                    "process {} of the node was killed and has not ended, so a volume or a device of the pod may hang",
                    pids[0]
                )));
            }
            for pid in pids {
                processes::signal(pid, SIGKILL);
            }
            // In cgroup v1 a frozen process does not die, so thaw it. cgroup v2 has no such file.
            if let Some(freezer) = self.inner.cgroups.directory(group, "freezer") {
                let _ = keelson_files::overwrite(freezer.join("freezer.state"), "THAWED");
            }
            tokio::time::sleep(polls.fail()).await;
        }
    }

    /// Kills what is left of the containers of a pod that count as ended.
    pub(super) async fn empty_ended_containers(&self, pod_uid: &str) -> Result<Emptied, Error> {
        let filter = ContainerFilter {
            pod_uid: Some(pod_uid.to_owned()),
            ..ContainerFilter::default()
        };
        for ended in self
            .inner
            .table
            .containers(&filter)
            .iter()
            .filter(|container| container.exit().is_some())
        {
            if let Some(row) = self.inner.table.row(&ended.id) {
                self.empty_cgroup(&row.record.cgroup).await?;
            }
        }
        Ok(Emptied(()))
    }

    pub fn remove_cgroup(&self, group: &str, _: &Emptied) -> Result<(), Error> {
        self.inner.cgroups.remove(group)
    }
}

pub fn pids_below(top: &Path) -> io::Result<Vec<u32>> {
    let (mut pids, mut groups) = (Vec::new(), vec![top.to_owned()]);
    while let Some(group) = groups.pop() {
        let mut read = || -> io::Result<()> {
            let listed = fs::read_to_string(group.join("cgroup.procs"))?;
            pids.extend(listed.lines().filter_map(|line| line.parse::<u32>().ok()));
            for entry in fs::read_dir(&group)? {
                let entry = entry?;
                if entry.file_type()?.is_dir() {
                    groups.push(entry.path());
                }
            }
            Ok(())
        };
        match read() {
            // Only an empty group can be removed, and the processes of a threaded group are listed
            // in its parent.
            Err(error) if matches!(error.raw_os_error(), Some(ENOENT | ENODEV | EOPNOTSUPP)) => {}
            outcome => outcome?,
        }
    }
    Ok(pids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_is_gone_is_empty_and_one_that_cannot_be_read_is_not() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let top = directory.path();
        assert!(pids_below(&top.join("gone"))?.is_empty());
        fs::create_dir(top.join("below"))?;
        fs::write(top.join("cgroup.procs"), "")?;
        fs::write(top.join("below/cgroup.procs"), "7\n8\n")?;
        assert_eq!(pids_below(top)?, [7, 8]);
        fs::create_dir_all(top.join("unreadable/cgroup.procs"))?;
        assert!(pids_below(top).is_err());
        Ok(())
    }
}
