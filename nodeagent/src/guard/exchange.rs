//! What the agent and the guard tell each other. Each writes one file in the runtime directory, so
//! either can restart at any time.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_fencing::LeaseId;
use keelson_fencing::holder::{Lease, Watchdog};
use keelson_fencing::membership::Voters;
use keelson_files::Volatile;
use nodeagent_runtime::{pids_below, signal_process};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Orders {
    pub settings: Settings,
    pub voters: Voters,
    /// The guarded pods, keyed by UID.
    pub pods: BTreeMap<String, GuardedPod>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    pub kubeconfig: PathBuf,
    /// The directory of the guard's own cgroup, by which the agent and `keelson down` find it.
    pub cgroup: PathBuf,
    pub watchdog: Option<PathBuf>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct GuardedPod {
    pub lease: LeaseId,
    /// The directory of the pod's cgroup.
    pub cgroup: PathBuf,
}

/// Times are since the boot.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Report {
    pub at: Duration,
    pub lease: Lease,
    pub watchdog: Watchdog,
    pub guarded: BTreeMap<String, LeaseId>,
    /// The errors, keyed by the voter's URL or by the name of whatever else fails.
    pub errors: BTreeMap<String, String>,
}

impl Orders {
    pub fn wants_watchdog(&self) -> bool {
        self.settings.watchdog.is_some() && self.voters.are_enough()
    }

    /// A container that comes into the cgroup later does not start, because the agent then checks
    /// the lease again.
    pub fn kill_uncovered(&self, lease: Lease, now: Duration) {
        for pod in self
            .pods
            .values()
            .filter(|pod| !lease.covers(pod.lease, now))
        {
            pod.signal(libc::SIGKILL);
        }
    }
}

impl GuardedPod {
    /// Returns true if any process got the signal.
    pub fn signal(&self, signal: i32) -> bool {
        pids_below(&self.cgroup)
            .into_iter()
            .flatten()
            .filter(|pid| signal_process(*pid, signal))
            .count()
            > 0
    }

    pub fn has_processes(&self) -> bool {
        !pids_below(&self.cgroup).is_ok_and(|pids| pids.is_empty())
    }
}

pub trait Message: Serialize + DeserializeOwned {
    const FILE: &str;
}

impl Message for Orders {
    const FILE: &str = "orders.json";
}

impl Message for Report {
    const FILE: &str = "report.json";
}

pub struct Exchange {
    pub directory: PathBuf,
}

impl Exchange {
    pub fn new(directory: &Path) -> Exchange {
        Exchange {
            directory: directory.to_owned(),
        }
    }

    /// The directory has the boot's ID in its name: a container's /run outlives a reboot, and the
    /// times in it do not.
    pub fn of_this_boot(runtime_dir: &Path) -> io::Result<Exchange> {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        Ok(Exchange::new(
            &runtime_dir.join("fencing").join(boot.trim()),
        ))
    }

    pub fn read<M: Message>(&self) -> io::Result<Option<M>> {
        match keelson_files::read(&self.directory.join(M::FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => Ok(Some(serde_json::from_slice(&read?)?)),
        }
    }

    pub fn write<M: Message>(&self, message: &M) -> io::Result<()> {
        Volatile.write(
            &self.directory.join(M::FILE),
            &serde_json::to_vec(message)?,
            0o600,
        )
    }

    pub fn remove<M: Message>(&self) -> io::Result<()> {
        Volatile.remove(&self.directory.join(M::FILE))
    }
}
