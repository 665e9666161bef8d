//! Sandboxes without a pause container. Bind mounts pin their namespaces, as in CRI-O.
//!
//! The IPC and UTS namespaces are pinned last and unpinned first, and a reboot removes the mounts.
//! So they show that the sandbox is ready, as a running pause container does. A pod that shares the
//! node's namespaces pins those.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns, unshare};
use nodeagent_host::namespace_files;
use nodeagent_host::untrusted::if_found;

use super::handlers::Handler;
use super::{ContainerFilter, Error, Runtime, Sandbox, SandboxSpec};

/// The names of the namespaces, in `/proc/PID/ns` and in a sandbox's directory of pins.
const KINDS: [&str; 2] = ["ipc", "uts"];

/// A PID namespace ends with its first process, and a process with threads cannot create a user
/// namespace. Other runtimes start their virtual machine with the pause container. Unusual sysctls
/// are left to runc, which knows which of them are the pod's own.
pub fn needs_pause(spec: &SandboxSpec, handler: &Handler) -> bool {
    let is_of_own_network =
        |name: &String| !spec.host_network && name.starts_with("net.") && !name.contains('/');
    spec.share_process_namespace
        || spec.own_users
        || !handler.is_native()
        || !spec.sysctls.keys().all(is_of_own_network)
}

/// Creates the pod's IPC and UTS namespaces, sets its hostname and sysctls, and pins the namespaces
/// in `directory`.
pub async fn pin(
    directory: &Path,
    spec: &SandboxSpec,
    netns: Option<PathBuf>,
) -> Result<(), Error> {
    let (directory, spec) = (directory.to_owned(), spec.clone());
    // The thread changes its namespaces, and ends with this work.
    super::blocking(move || {
        enter_namespaces(&spec, netns.as_deref())
            .map_err(Error::io("creating the namespaces of", &spec.pod.name))?;
        for (name, value) in &spec.sysctls {
            let path = format!("/proc/sys/{}", name.replace('.', "/"));
            keelson_files::overwrite(path, value).map_err(Error::io("setting sysctl", name))?;
        }
        for kind in KINDS {
            let path = directory.join(kind);
            let own = Path::new("/proc/thread-self/ns").join(kind);
            namespace_files::bind(&own, &path).map_err(Error::io("mounting", &path))?;
        }
        Ok(())
    })
    .await
}

fn enter_namespaces(spec: &SandboxSpec, netns: Option<&Path>) -> std::io::Result<()> {
    if !spec.host_ipc {
        unshare(CloneFlags::CLONE_NEWIPC)?;
    }
    // A pod on the node's network bears the node's name.
    if let Some(netns) = netns {
        setns(File::open(netns)?, CloneFlags::CLONE_NEWNET)?;
        unshare(CloneFlags::CLONE_NEWUTS)?;
        nix::unistd::sethostname(&spec.hostname)?;
    }
    Ok(())
}

/// Returns true if all namespaces that the sandbox's containers have to join are still there.
pub fn is_pinned(directory: &Path, netns: Option<&Path>) -> bool {
    KINDS
        .iter()
        .all(|kind| namespace_files::is_bound(&directory.join(kind)))
        && netns.is_none_or(namespace_files::is_bound)
}

/// Removes the pins with their directory, if they are there.
pub fn unpin(directory: &Path) -> Result<(), Error> {
    let removed = KINDS
        .iter()
        .try_for_each(|kind| namespace_files::remove(&directory.join(kind)));
    removed
        .and_then(|()| if_found(fs::remove_dir(directory)))
        .map(drop)
        .map_err(Error::io("removing", directory))
}

impl Runtime {
    /// Returns the directory that has a directory of pins for each sandbox. The supervisor knows it
    /// too.
    pub(super) fn pins_root(&self) -> PathBuf {
        self.inner.options.state_dir.join("namespaces")
    }

    /// Returns a process in the sandbox's namespaces: that of the pause container, or else that of
    /// the oldest running container.
    pub fn process_in(&self, sandbox: &Sandbox) -> Option<u32> {
        let filter = ContainerFilter {
            sandbox_id: Some(sandbox.id.clone()),
            ..ContainerFilter::default()
        };
        let of_containers = self
            .inner
            .table
            .containers(&filter)
            .into_iter()
            .map(|container| container.pid);
        std::iter::once(sandbox.pid)
            .chain(of_containers)
            .find(|pid| *pid != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::RUNC;

    #[test]
    fn the_pause_container_stays_where_it_is_needed() {
        let runc = Handler::of_record(RUNC);
        let with_sysctl = |name: &str| SandboxSpec {
            sysctls: [(name.into(), "1".into())].into(),
            ..SandboxSpec::default()
        };
        let usual = with_sysctl("net.ipv4.ip_unprivileged_port_start");
        assert!(
            !needs_pause(&usual, &runc)
                && !needs_pause(&usual, &Handler::of_record("/usr/bin/crun"))
        );
        for handler in ["io.containerd.kata.v2", "runsc"] {
            assert!(
                needs_pause(&usual, &Handler::of_record(handler)),
                "{handler}"
            );
        }
        for spec in [
            SandboxSpec {
                share_process_namespace: true,
                ..usual.clone()
            },
            SandboxSpec {
                own_users: true,
                ..usual.clone()
            },
            SandboxSpec {
                host_network: true,
                ..usual
            },
            with_sysctl("vm.swappiness"),
            with_sysctl("net.ipv4.conf.eth0/100.rp_filter"),
        ] {
            assert!(needs_pause(&spec, &runc), "{spec:?}");
        }
    }
}
