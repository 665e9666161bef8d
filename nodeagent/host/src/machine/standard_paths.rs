//! The paths at which add-ons look for a kubelet's files, on a node that is the machine itself.
//!
//! The agent's directories stay where they are, and are bound at these paths too. Links would not
//! do: KubeVirt refuses them, and they would outlive the cluster. A path that anybody else uses is
//! left alone, and the node then works without it.
//!
//! `/var/lib/kubelet` has only the directories that add-ons use, and not the one with the data of
//! local volumes: `kubeadm reset` and the uninstallers of other distributions empty it.
//!
//! `keelson down` unmounts what the links in the runtime directory's `bound` name.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use keelson_files::{Durable, PARENTS, Volatile};
use nix::mount::{MsFlags, mount};
use nix::sys::signal::Signal;
use tokio::process::{Child, Command};

use super::kubelet_directory::{self, is_same};
use crate::untrusted::if_found;

const OF_THE_KUBELET: [&str; 6] = [
    "pods",
    "plugins",
    "plugins_registry",
    "device-plugins",
    "pod-resources",
    "seccomp",
];
/// The name of a symlink in `/var/lib/kubelet` that points to the agent's directory, and so
/// identifies the owner.
const OWNER: &str = ".keelson";

pub struct StandardPaths {
    /// `/`, or the directory below which the cluster has all its files.
    pub root: PathBuf,
    pub runtime_dir: PathBuf,
}

impl StandardPaths {
    /// Shows the agent's directories in `/var/lib/kubelet`, and the CNI configuration at
    /// `/etc/cni/net.d`. Returns whether the first is the agent's: if it is a kubelet's, so is the
    /// second, even while that is empty.
    pub fn bind_directories(&self, root_dir: &Path, cni_conf_dir: &Path) -> bool {
        let take = |source: &Path, path: &str, how: fn(&Self, &Path, &Path) -> io::Result<()>| {
            let target = self.root.join(path);
            let outcome = Durable.create_directory(source, PARENTS).and_then(|()| {
                match is_same(source, &target) {
                    true => Ok(()),
                    false => how(self, source, &target),
                }
            });
            if let Err(error) = &outcome {
                let (path, own) = (target.display(), source.display());
                tracing::warn!(%path, %own, %error, "add-ons will not find the node's directory at its standard path");
            }
            outcome.is_ok()
        };
        let is_bound = take(root_dir, "var/lib/kubelet", Self::bind_parts);
        if is_bound {
            take(cni_conf_dir, "etc/cni/net.d", |paths, source, target| {
                paths
                    .claim(source, "cni", target)
                    .and_then(|()| bind(source, target))
            });
        }
        is_bound
    }

    /// The mount points lie on a tmpfs, so that a power cut leaves the path free. It is read-only,
    /// so that nothing is lost with it.
    fn bind_parts(&self, source: &Path, target: &Path) -> io::Result<()> {
        if !is_same(source, &target.join(OWNER)) {
            self.claim(source, "kubelet", target)?;
            mount(
                Some("keelson"),
                target,
                Some("tmpfs"),
                MsFlags::empty(),
                Some("mode=700,size=64k"),
            )?;
            std::os::unix::fs::symlink(std::path::absolute(source)?, target.join(OWNER))?;
        }
        OF_THE_KUBELET
            .iter()
            .try_for_each(|name| Volatile.create_directory(&target.join(name), PARENTS))?;
        mount(
            None::<&str>,
            target,
            None::<&str>,
            MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY,
            None::<&str>,
        )?;
        // Mounts must pass between the two names, or a volume that a driver mounts at one would be
        // empty at the other.
        kubelet_directory::share(source)?;
        for (source, target) in OF_THE_KUBELET.map(|name| (source.join(name), target.join(name))) {
            Durable.create_directory(&source, PARENTS)?;
            if !is_same(&source, &target) {
                bind(&source, &target)?;
            }
        }
        Ok(())
    }

    /// Notes for `keelson down` that `target` is about to show `source`.
    fn claim(&self, source: &Path, name: &str, target: &Path) -> io::Result<()> {
        if !is_free(target)? {
            return Err(io::Error::other(
                "it is in use; if nothing needs it, remove it and restart the node agent",
            ));
        }
        let record = self.runtime_dir.join("bound").join(name);
        Volatile.create_directory(&self.runtime_dir.join("bound"), PARENTS)?;
        Volatile.remove(&record)?;
        std::os::unix::fs::symlink(std::path::absolute(source)?, record)?;
        Volatile.create_directory(target, PARENTS)
    }

    /// The further names of the CRI socket: one that is the same on all machines, and containerd's.
    pub fn socket_names(&self) -> Vec<PathBuf> {
        let mut names = vec![self.root.join("run/keelson/cri/cri.sock")];
        // A Docker that starts its own containerd would take any socket at that path for the
        // machine's instead.
        if !self.root.join("var/lib/docker/containerd/daemon").exists() {
            names.push(self.root.join("run/containerd/containerd.sock"));
        }
        names
    }
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    Ok(mount(
        Some(source),
        target,
        None::<&str>,
        MsFlags::MS_BIND | MsFlags::MS_REC,
        None::<&str>,
    )?)
}

/// It is not there, or is an empty directory such as a reboot leaves of the mount. An empty disk is
/// there for somebody.
fn is_free(path: &Path) -> io::Result<bool> {
    let Some(found) = if_found(path.symlink_metadata())? else {
        return Ok(true);
    };
    let is_on_its_parents_disk = path
        .join("..")
        .metadata()
        .is_ok_and(|parent| parent.dev() == found.dev());
    Ok(found.is_dir() && is_on_its_parents_disk && std::fs::read_dir(path)?.next().is_none())
}

/// Starts a process that only sleeps, under the name `kubelet`. It ends with the agent, or when the
/// result is dropped.
///
/// Longhorn looks for that name in /proc on one node, and uses its `--root-dir` on all
/// (`app/get_proc_arg.go`). The agent's own command line would not do, since its directory has the
/// node's name in it.
pub fn show_kubelet_process(sleeper: &[u8], directory: &Path) -> io::Result<Child> {
    let binary = directory.join("pause");
    Volatile.create_directory(directory, PARENTS)?;
    Volatile.write(&binary, sleeper, 0o755)?;
    let mut command = Command::new(binary);
    command
        .arg0("kubelet")
        .arg(format!("--root-dir={}", kubelet_directory::NAME));
    command
        .env_clear()
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true);
    // SAFETY: between fork and exec the closure makes one system call, and touches no memory.
    unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?)) };
    command.spawn()
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    /// Runs `before` and `after` as scripts around the binding, on a tmpfs in a mount namespace of
    /// their own.
    fn bound(before: &str, after: &str) -> bool {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path();
        let shell = |script: &str| {
            let ran = std::process::Command::new("sh")
                .args(["-ec", script])
                .current_dir(root)
                .status();
            assert!(ran.expect("a shell").success(), "{script}");
        };
        let work = || {
            unshare(CloneFlags::CLONE_NEWNS).expect("run as root");
            shell("mount --make-rprivate /; mount -t tmpfs none $PWD; mount --make-shared $PWD");
            shell(&format!(
                "mkdir -p var/lib agent/pods net.d; touch net.d/own; {before}"
            ));
            let paths = StandardPaths {
                root: root.to_owned(),
                runtime_dir: root.join("run"),
            };
            // The second time is that of an agent that has restarted.
            let outcomes =
                [(); 2].map(|()| paths.bind_directories(&root.join("agent"), &root.join("net.d")));
            shell(after);
            outcomes == [true; 2]
        };
        std::thread::scope(|scope| scope.spawn(work).join().expect("no panic"))
    }

    #[test]
    fn free_paths_are_bound_once_and_mounts_pass_both_ways() {
        let disk = r#"disk() { mkdir -p $1; mount -t tmpfs none $1; touch $1/file; }"#;
        let after = format!(
            "{disk}; disk agent/pods/b; disk var/lib/kubelet/pods/c
            ls var/lib/kubelet/pods/a/file var/lib/kubelet/pods/b/file agent/pods/c/file etc/cni/net.d/own >/dev/null
            umount agent/pods/a; rmdir agent/pods/a
            [ $(grep -c \" $PWD/var/lib/kubelet \" /proc/self/mounts) = 1 ]"
        );
        assert!(bound(&format!("{disk}; disk agent/pods/a"), &after));
        assert!(bound(
            "mkdir -p var/lib/kubelet etc/cni/net.d",
            "[ -d var/lib/kubelet/pods -a -f etc/cni/net.d/own ]"
        ));
    }

    #[test]
    fn to_delete_the_kubelets_directory_leaves_the_volumes() {
        let before = "mkdir agent/volumes; touch agent/volumes/data";
        assert!(bound(
            before,
            "rm -rf var/lib/kubelet 2>/dev/null || :; [ -f agent/volumes/data -a -L var/lib/kubelet/.keelson ]"
        ));
    }

    #[test]
    fn paths_that_others_use_are_left_alone() {
        let untouched = "[ ! -e var/lib/kubelet/pods -a ! -e etc -a ! -e run ]";
        for before in [
            "mkdir var/lib/kubelet; touch var/lib/kubelet/config.yaml",
            "mkdir var/lib/kubelet; mount -t tmpfs none var/lib/kubelet",
            "ln -s /nowhere var/lib/kubelet",
        ] {
            assert!(!bound(before, untouched), "{before}");
        }
        assert!(bound(
            "mkdir -p etc/cni/net.d; touch etc/cni/net.d/podman",
            "[ $(ls etc/cni/net.d) = podman ]"
        ));
        assert!(bound(
            "ln -s $PWD/agent var/lib/kubelet",
            "[ ! -L run/bound/kubelet ]"
        ));
    }
}
