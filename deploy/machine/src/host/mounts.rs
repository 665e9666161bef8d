//! What is mounted in Keelson's directories. A mount is either an administrator's disk, or was made
//! for a pod.
//!
//! `mv` and `rm -r` go through mounts, so none that was made for a pod outlives `keelson down`.
//!
//! Where a mount lies tells which it is, because `down` must find them after a crash, also those
//! that drivers and pods have made.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keelson_files::mounts::{self, Mount};
use keelson_terminal::{Error, Result};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use crate::cluster::Layout;
use crate::files;

const NFS_UNMOUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// What an agent creates in its directory.
const OF_THE_AGENT: [&str; 7] = [
    "pods",
    "plugins",
    "volumes",
    "runtime",
    "plugins_registry",
    "device-plugins",
    "pod-resources",
];

/// All mounts, the oldest first.
pub struct Table(Vec<Mount>);

impl Table {
    pub fn read() -> Result<Table> {
        mounts::read()
            .map(Table)
            .map_err(|error| Error::file("read", Path::new(mounts::TABLE), error))
    }

    /// Returns the mounts at a directory and below it.
    pub fn within(&self, directory: &Path) -> impl Iterator<Item = &Mount> {
        let directory = real(directory);
        self.0
            .iter()
            .filter(move |mount| mount.point.starts_with(&directory))
    }

    /// The one that a path lies on.
    pub fn holder(&self, path: &Path) -> Option<&Mount> {
        mounts::holder(&self.0, &real(path))
    }

    /// The device and the directory that a mount covers.
    fn covered_by(&self, mount: &Mount) -> Option<(String, PathBuf)> {
        let parent = self.0.iter().find(|parent| parent.id == mount.parent)?;
        let below = mount.point.strip_prefix(&parent.point).ok()?;
        Some((parent.device.clone(), parent.root.join(below)))
    }

    /// Its files are still at that path when it has been unmounted.
    pub fn is_bound_to_itself(&self, mount: &Mount) -> bool {
        self.covered_by(mount)
            .is_some_and(|(device, root)| device == mount.device && root == mount.root)
    }

    /// Returns the mounts that the agents, containerd, CSI drivers and pods have made.
    pub fn of_pods(&self, layout: &Layout) -> Vec<&Mount> {
        let below = |directory: PathBuf, depth: usize| {
            let depth = real(&directory).iter().count() + depth;
            self.within(&directory)
                .filter(|mount| mount.point.iter().count() >= depth)
                .collect::<Vec<_>>()
        };
        let mut found = Vec::new();
        // Somebody may have deleted either of a node's directories.
        let nodes = [layout.state().join("nodes"), layout.runtime()]
            .map(|directory| files::names(&directory));
        for node in BTreeSet::from_iter(nodes.concat()) {
            let agent = layout.node_state(&node).join("agent");
            found.extend(below(layout.node_runtime(&node), 2));
            found.extend(below(
                layout.node_state(&node).join("containerd/tmpmounts"),
                1,
            ));
            // Each may be a link, and a volume may have a disk of its own.
            let own =
                OF_THE_AGENT.map(|name| (agent.join(name), if name == "volumes" { 2 } else { 1 }));
            found.extend(
                own.iter()
                    .flat_map(|(directory, depth)| below(directory.clone(), *depth)),
            );
            let own = own.map(|(directory, _)| real(&directory));
            let is_elsewhere = |mount: &&Mount| {
                !own.iter()
                    .any(|directory| mount.point.starts_with(directory))
            };
            found.extend(below(agent.clone(), 1).into_iter().filter(is_elsewhere));
            // The agent binds its directory to itself to share it with pods. A disk below would go
            // with that mount.
            if below(agent.clone(), 1)
                .iter()
                .all(|mount| found.contains(mount))
            {
                let agent = real(&agent);
                found.extend(
                    self.0
                        .iter()
                        .filter(|mount| mount.point == agent && self.is_bound_to_itself(mount)),
                );
            }
        }
        found
    }

    /// Returns the mounts in `chosen` that are not nested in another chosen mount, and their copies
    /// where a parent directory is bind-mounted a second time.
    fn outermost<'a>(&'a self, chosen: &[&Mount]) -> Vec<&'a Mount> {
        let outermost = chosen
            .iter()
            .filter(|mount| !chosen.iter().any(|other| other.id == mount.parent));
        let outermost: Vec<_> = outermost
            .map(|mount| (*mount, self.covered_by(mount)))
            .collect();
        let is_alike = |mount: &&Mount| {
            outermost.iter().any(|(one, covered)| {
                one.id == mount.id
                    || (one.device == mount.device
                        && one.root == mount.root
                        && *covered == self.covered_by(mount))
            })
        };
        self.0.iter().filter(is_alike).collect()
    }
}

/// Unmounts until `choose` finds nothing, and fails if something stays.
pub fn unmount(choose: impl for<'a> Fn(&'a Table) -> Vec<&'a Mount>) -> Result<()> {
    loop {
        let table = Table::read()?;
        let (mut failures, mut has_progressed) = (Vec::new(), false);
        let outermost = table.outermost(&choose(&table));
        // A mount may have brought along the mounts below its source. Unmounting these copies must
        // not propagate to the originals.
        for outer in outermost
            .iter()
            .filter(|outer| table.0.iter().any(|inner| inner.parent == outer.id))
        {
            let _ = mount(
                None::<&str>,
                &outer.point,
                None::<&str>,
                MsFlags::MS_REC | MsFlags::MS_PRIVATE,
                None::<&str>,
            );
        }
        for outer in outermost.iter().rev() {
            match umount2(
                &outer.point,
                MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW,
            ) {
                Ok(()) => has_progressed = true,
                // Another process may be at the same work, as on a machine that is being removed.
                Err(_) if Table::read()?.0.iter().all(|mount| mount.id != outer.id) => {
                    has_progressed = true
                }
                Err(error) => failures.push(format!("{}: {error}", outer.point.display())),
            }
        }
        match (has_progressed, failures.is_empty()) {
            // It may have covered others.
            (true, _) => {}
            (false, true) => return Ok(()),
            (false, false) => {
                return Err(Error::new(format!("cannot unmount {} mount(s)", failures.len())).listing(failures).hint(
                    "do not move or delete Keelson's directories, since that would delete files through these mounts; unmount them, \
                     and first a disk that has been mounted over them, or reboot; then type the command again",
                ));
            }
        }
    }
}

/// Cuts a node off from the shared volumes that it has mounted, and then stops those that it
/// serves.
///
/// Pods that have ended have written everything. The others wait for a server that may never
/// respond, and only this lets them end.
pub fn end_sharing(node_runtime: &Path) -> Result<()> {
    let directory = node_runtime.join("nfs");
    for client in Table::read()?
        .within(&directory)
        .filter(|mount| mount.file_system == "nfs4")
    {
        // From Linux 6.5 on, this fails all later requests too. A forced unmount fails only those
        // that are under way.
        let _ = keelson_files::overwrite(format!("/sys/fs/nfs/{}/shutdown", client.device), "1");
        let (point, (done, finished)) = (client.point.clone(), std::sync::mpsc::channel());
        // An older kernel takes the mount away at once, and then waits for the server for minutes.
        std::thread::spawn(move || {
            done.send(umount2(&point, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH))
        });
        let _ = finished.recv_timeout(NFS_UNMOUNT_TIMEOUT);
    }
    for server in Table::read()?
        .within(&directory)
        .filter(|mount| mount.file_system == "nfsd")
    {
        let threads = server.point.join("threads");
        keelson_files::overwrite(&threads, "0\n")
            .map_err(|error| Error::file("write", &threads, error))?;
    }
    Ok(())
}

/// The kernel names mounts without links.
pub fn real(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::in_a_namespace;

    fn mounted(layout: &Layout) -> Vec<String> {
        let (table, root) = (Table::read().expect("read"), real(layout.root()));
        let below = |mount: &Mount| {
            mount
                .point
                .strip_prefix(&root)
                .expect("below")
                .display()
                .to_string()
        };
        table.within(&root).skip(1).map(below).collect()
    }

    #[test]
    fn what_pods_had_is_unmounted_and_disks_and_originals_stay() {
        in_a_namespace(|layout, shell| {
            shell(
                r#"disk() { mkdir -p "$1"; mount -t tmpfs none "$1"; }
                bind() { mkdir -p "$1" "$2"; mount --rbind "$1" "$2"; }
                mkdir -p var/lib; bind big var/lib/keelson; disk tank/inner
                one=var/lib/keelson/nodes/one; mkdir -p $one elsewhere; ln -s $PWD/elsewhere $one/agent
                disk elsewhere/volumes/pv; disk elsewhere/volumes/pv/propagated; disk elsewhere/plugins/staged
                bind tank "$(printf 'elsewhere/pods/1/a b\t\\\377')"
                two=var/lib/keelson/nodes/two/agent; disk $two/pods/covered; bind $two $two; bind tank $two/pods/2
                disk $two/of-a-driver; disk run/keelson/two/shm/1; disk run/keelson/two/shm/1"#,
            );
            unmount(|table| table.of_pods(layout)).expect("unmounted");
            assert_eq!(
                mounted(layout),
                ["var/lib/keelson", "tank/inner", "elsewhere/volumes/pv"]
            );
        });
    }

    #[test]
    fn a_mount_that_another_process_has_just_removed_is_no_error() {
        in_a_namespace(|layout, shell| {
            let pod = "var/lib/keelson/nodes/n/agent/pods/1";
            shell(&format!("mkdir -p {pod}; mount -t tmpfs none {pod}"));
            let outcome = unmount(|table| {
                shell(&format!("umount {pod} || true"));
                table.of_pods(layout)
            });
            outcome.expect("nothing is left");
        });
    }

    #[test]
    fn a_mount_that_stays_is_an_error() {
        in_a_namespace(|layout, shell| {
            shell(
                "pods=var/lib/keelson/nodes/n/agent/pods; mkdir -p $pods/hidden
                mount -t tmpfs none $pods/hidden; mount -t tmpfs none $pods",
            );
            let error = unmount(|table| table.of_pods(layout)).expect_err("a disk covers it");
            assert!(error.to_string().contains("pods/hidden"), "{error}");
        });
    }
}
