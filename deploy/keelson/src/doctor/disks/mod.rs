//! Keelson's directories, any of which may be a mount point or a link, and whether their disks can
//! serve them.

mod probe;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use keelson_machine::cluster::Layout;
use keelson_machine::plan::containerd;
use keelson_machine::{files, host};
use nix::sys::statvfs::{Statvfs, statvfs};
use probe::Need;

use crate::check::{Outcome, Status, fail, pass, warn};

/// With what each needs beyond taking files. Not those that Keelson only reads.
fn written(layout: &Layout, nodes: &[String]) -> Vec<(PathBuf, &'static [Need])> {
    use Need::*;
    let state = |below: &str| layout.state().join(below);
    let mut all: Vec<(PathBuf, &[Need])> = vec![
        (layout.state(), &[Room, Locks, Modes]),
        (layout.configuration(), &[Locks, Modes, Checksums]),
        (layout.runtime(), &[Locks, Sockets]),
        (state("store"), &[Room, Locks]),
        (state("cni/bin"), &[Execution, Links]),
        (state("programs"), &[]),
        (state("local-backups"), &[Room]),
        (state("backup"), &[]),
        (state("history"), &[Room]),
        (layout.traces(), &[]),
        (layout.logs(), &[]),
        (layout.pod_logs(), &[]),
    ];
    let members = files::entries(&state("store"))
        .into_iter()
        .filter(|member| member.is_dir());
    all.extend(members.map(|member| (member, &[Room, Locks][..])));
    for node in nodes {
        let (own, containerd) = (layout.node_state(node), containerd::root(layout, node));
        all.extend::<[(PathBuf, &[Need]); 10]>([
            (own.clone(), &[Locks]),
            (own.join("cni"), &[Locks]),
            (own.join("agent"), &[Room, Sockets]),
            (own.join("agent/runtime"), &[Execution]),
            (own.join("agent/pods"), &[Room, Modes, Owners, Links]),
            (own.join("agent/volumes"), &[Room, Modes]),
            (containerd.clone(), &[Room, Locks]),
            (containerd.join(containerd::CONTENT), &[Room]),
            (
                containerd.join(containerd::OVERLAYFS),
                &[
                    Room,
                    Locks,
                    Owners,
                    Links,
                    Overlay,
                    EntryTypes,
                    Capabilities,
                ],
            ),
            (layout.node_runtime(node), &[Sockets]),
        ]);
    }
    all
}

/// Where those of the cluster's directories lead that somebody has replaced by links.
pub fn link_targets(layout: &Layout) -> Vec<PathBuf> {
    let nodes = files::names(&layout.state().join("nodes"));
    let mut directories = vec![layout.pki(), layout.images(), layout.manifests()];
    for (directory, _) in written(layout, &nodes)
        .into_iter()
        .filter(|(directory, _)| *directory != layout.pod_logs())
    {
        directories.extend(
            directory
                .ancestors()
                .skip(1)
                .take_while(|it| it.starts_with(layout.state()))
                .map(Path::to_owned),
        );
        directories.push(directory);
    }
    directories.extend(
        nodes
            .iter()
            .flat_map(|node| files::entries(&layout.node_state(node).join("agent/volumes"))),
    );
    let links = directories.into_iter().filter(|path| path.is_symlink());
    let mut targets: Vec<PathBuf> = links.filter_map(|link| link.canonicalize().ok()).collect();
    targets.sort();
    targets.dedup_by(|inner, outer| inner.starts_with(outer));
    targets
}

/// One line for each of the cluster's disks that has run out of inodes. Those of volumes are left
/// out: their server may hang.
pub fn without_inodes(layout: &Layout, nodes: &[String]) -> Vec<String> {
    let mut devices = std::collections::BTreeSet::new();
    let mut directories = written(layout, nodes);
    directories.retain(|(path, _)| {
        !path.ends_with("volumes")
            && keelson_files::lacks_inodes(path)
            && path.metadata().is_ok_and(|it| devices.insert(it.dev()))
    });
    directories
        .iter()
        .map(|(path, _)| {
            format!(
                "the disk of {} has no free inodes; delete files on it",
                path.display()
            )
        })
        .collect()
}

struct Disk {
    usage: Statvfs,
    device: u64,
    /// Exists, and lies on it.
    probed: PathBuf,
    /// The first of Keelson's directories on it.
    first: PathBuf,
    /// With the first directory that has each.
    needs: Vec<(Need, PathBuf)>,
}

/// One outcome for each disk. Without `uses_overlayfs`, the nodes have another snapshotter.
pub fn check(layout: &Layout, nodes: &[String], uses_overlayfs: bool) -> Vec<Outcome> {
    let (mut disks, mut outcomes, mut dangling) = (Vec::<Disk>::new(), Vec::new(), Vec::new());
    for (directory, needs) in written(layout, nodes) {
        let Some(nearest) = directory
            .ancestors()
            .find(|path| path.symlink_metadata().is_ok())
        else {
            continue;
        };
        let found = nearest
            .metadata()
            .and_then(|found| Ok((found.dev(), statvfs(nearest)?)));
        let (device, usage) = match found {
            Ok(found) => found,
            Err(_) if dangling.iter().any(|known| known == nearest) => continue,
            Err(error) => {
                let target = nearest
                    .read_link()
                    .map(|target| format!(", a link to {},", target.display()));
                let reason = format!(
                    "{}{} cannot be reached: {error}",
                    nearest.display(),
                    target.unwrap_or_default()
                );
                outcomes.push(fail(reason, "mount its disk"));
                dangling.push(nearest.to_owned());
                continue;
            }
        };
        let known = disks
            .iter()
            .position(|disk| disk.device == device && disk.usage.flags() == usage.flags());
        let index = known.unwrap_or_else(|| {
            disks.push(Disk {
                usage,
                device,
                probed: nearest.to_owned(),
                first: directory.clone(),
                needs: Vec::new(),
            });
            disks.len() - 1
        });
        let known = &mut disks[index].needs;
        for need in needs
            .iter()
            .filter(|need| uses_overlayfs || !matches!(need, Need::Overlay | Need::EntryTypes))
        {
            if !known.iter().any(|(other, _)| other == need) {
                known.push((*need, directory.clone()));
            }
        }
    }
    outcomes.extend(disks.iter().map(Disk::check));
    outcomes
}

impl Disk {
    fn check(&self) -> Outcome {
        let holder = host::Table::read()
            .ok()
            .and_then(|table| table.holder(&self.probed).cloned());
        let name =
            holder.map(|mount| format!(" ({} at {})", mount.file_system, mount.point.display()));
        let of = |directory: &Path| {
            format!(
                "the disk of {}{}",
                directory.display(),
                name.as_deref().unwrap_or_default()
            )
        };
        // The draft prefix makes other readers of this directory skip the probe.
        let scratch = match tempfile::Builder::new()
            .prefix(".keelson-draft-probe-")
            .tempdir_in(&self.probed)
        {
            Ok(scratch) => scratch,
            Err(error) => {
                let cause = keelson_files::describe(&self.probed, &error.kind().into());
                let reason = format!("{} takes no writes: {cause}", of(&self.first));
                return match error.kind() {
                    std::io::ErrorKind::StorageFull => {
                        fail(reason, "make room on it, or enlarge it")
                    }
                    _ => fail(
                        reason,
                        "if dmesg shows errors of it, run fsck; otherwise mount it for writing, or use --root",
                    ),
                };
            }
        };
        let mut lacking = Vec::new();
        for (need, directory) in &self.needs {
            if let Err(error) = need.probe(scratch.path(), &self.usage) {
                let (status, lack, remedy) = need.when_unmet();
                lacking.push(Outcome {
                    status,
                    ..warn(format!("{} {lack}: {error}", of(directory)), remedy)
                });
            }
        }
        let free = self
            .usage
            .blocks_available()
            .saturating_mul(self.usage.fragment_size());
        if free == 0 && self.usage.blocks() > 0 {
            lacking.push(fail(
                format!("{} is full", of(&self.first)),
                "make room on it, or enlarge it",
            ));
        }
        let worst = lacking
            .into_iter()
            .min_by_key(|outcome| outcome.status != Status::Fail);
        worst.unwrap_or_else(|| {
            pass(format!(
                "{} MiB are free on {}",
                free >> 20,
                of(&self.first)
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use keelson_machine::host::mounts;
    use keelson_machine::testing::in_a_namespace;

    use super::*;

    #[test]
    fn a_disk_is_named_with_what_it_lacks() {
        const NODE: &str = "var/lib/keelson/nodes/n";
        let overlay = "mkdir l u w; mount -t overlay -o lowerdir=l,upperdir=u,workdir=w none $d";
        for (directory, script, status, words) in [
            (
                format!("{NODE}/containerd"),
                overlay,
                Status::Fail,
                "(overlay at",
            ),
            (
                "var/lib/keelson/store".to_owned(),
                overlay,
                Status::Pass,
                "",
            ),
            (
                "var/lib/keelson".to_owned(),
                "mount -t tmpfs -o noexec none $d",
                Status::Fail,
                "runs no programs",
            ),
            (
                "run".to_owned(),
                "mount -t tmpfs -o noexec,nodev,size=1m none $d",
                Status::Pass,
                "",
            ),
            (
                "run".to_owned(),
                "mount -t tmpfs -o size=4k none $d; echo >$d/file",
                Status::Fail,
                "is full",
            ),
            (
                "var/log/keelson".to_owned(),
                "mount -t tmpfs -o ro none $d",
                Status::Fail,
                "takes no writes",
            ),
            (
                "var/lib/keelson/store/m".to_owned(),
                "mount -t tmpfs -o size=9m none $d",
                Status::Warn,
                "nearly full",
            ),
            (
                format!("{NODE}/agent/volumes"),
                "mount -t tmpfs -o nr_inodes=99 none $d",
                Status::Warn,
                "inodes",
            ),
            (
                "var/lib/keelson".to_owned(),
                "mount -t tmpfs -o nr_inodes=1 none $d",
                Status::Fail,
                "no free inodes",
            ),
            (
                format!("{NODE}/agent"),
                "rmdir $d; ln -s $PWD/gone $d",
                Status::Fail,
                "a link to",
            ),
        ] {
            in_a_namespace(|layout, shell| {
                shell(&format!("d={directory}; mkdir -p $d; {script}"));
                let mut outcomes = check(layout, &["n".to_owned()], true);
                // An older kernel's tmpfs has none.
                outcomes.retain(|outcome| !outcome.reason.contains("extended attributes"));
                let is_as_expected =
                    |it: &Outcome| it.status == status && it.reason.contains(words);
                let is_named = |it: &Outcome| is_as_expected(it) && it.reason.contains(&directory);
                let holds = match status {
                    Status::Pass => outcomes.iter().all(is_as_expected),
                    _ => outcomes.iter().any(is_named),
                };
                assert!(holds, "{directory}: {outcomes:?}");
                shell("test -z \"$(find . -name '.keelson-draft-*')\"");
            });
        }
    }

    #[test]
    fn a_lack_of_inodes_is_named_in_the_status_and_in_errors() {
        in_a_namespace(|layout, shell| {
            shell(
                "d=var/lib/keelson; mkdir -p $d; mount -t tmpfs -o nr_inodes=2 none $d; mkdir $d/store",
            );
            assert_eq!(without_inodes(layout, &[]).len(), 1);
            let error = files::write(&layout.state().join("file"), b"", 0o600)
                .expect_err("no inode is left");
            assert!(error.to_string().contains("no free inodes"), "{error}");
        });
    }

    #[test]
    fn links_are_found_at_any_depth() {
        in_a_namespace(|layout, shell| {
            shell(
                "mkdir -p a b/pv var/lib/keelson/nodes/n/agent; ln -s $PWD/a var/lib/keelson/local-backups
                ln -s $PWD/b var/lib/keelson/nodes/n/agent/volumes",
            );
            assert_eq!(
                link_targets(layout),
                ["a", "b"].map(|name| mounts::real(&layout.root().join(name)))
            );
        });
    }
}
