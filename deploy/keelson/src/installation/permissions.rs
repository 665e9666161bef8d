//! Keeps a cluster's files from the machine's other users.
//!
//! Directories are closed rather than the files in them, since containerd and the components choose
//! the modes of those. Some stay searchable (0711): a container in a user namespace reaches its
//! root file system through them as an unprivileged user. The node agent closes its own
//! directories.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::files;
use keelson_machine::files::entries;
use keelson_terminal::{Error, Result};

const PRIVATE: u32 = 0o700;
const SEARCHABLE: u32 = 0o711;
/// As the kubelet has it: log collectors may run in the group root.
const POD_LOGS: u32 = 0o750;

/// Creates the cluster's directories, and takes from those that exist what an earlier release or a
/// backup left open.
pub fn restrict(layout: &Layout, cluster: &Cluster) -> Result<()> {
    for (directory, mode) in directories(layout, cluster) {
        files::directory(&directory, mode)?;
        limit(&directory, mode)?;
    }
    let mut private = vec![layout.images(), layout.supervisor_lock()];
    private.extend(
        cluster
            .member_names()
            .iter()
            .map(|member| layout.store(member)),
    );
    // A link may lead to a directory that is shared with others, so only the names that are the
    // cluster's count there.
    let owned = [layout.configuration(), layout.state()]
        .into_iter()
        .filter(|directory| !directory.is_symlink());
    private.extend(owned.flat_map(|directory| entries(&directory)));
    private.retain(|path| *path != layout.state().join("nodes"));
    let is_log =
        |path: &PathBuf| path.ends_with("supervisor.log") || path.ends_with("supervisor.log.1");
    private.extend(entries(&layout.logs()).into_iter().filter(is_log));
    private.iter().try_for_each(|path| limit(path, PRIVATE))
}

fn directories(layout: &Layout, cluster: &Cluster) -> Vec<(PathBuf, u32)> {
    let mut all = vec![
        // Searchable, so that a kubeconfig that was given to a user can still be read.
        (layout.configuration(), SEARCHABLE),
        (layout.config_file().with_added_extension("d"), PRIVATE),
        (layout.state(), SEARCHABLE),
        (layout.state().join("nodes"), SEARCHABLE),
        (layout.traces(), PRIVATE),
        (layout.logs(), PRIVATE),
        (layout.pod_logs(), POD_LOGS),
        (layout.runtime(), SEARCHABLE),
        (layout.runtime().join("processes"), PRIVATE),
    ];
    if cluster.is_server() {
        all.extend([
            (layout.state().join("store"), PRIVATE),
            (layout.manifests(), PRIVATE),
        ]);
    }
    if cluster.is_witness {
        all.push((layout.state().join("store"), PRIVATE));
    }
    for node in cluster.node_names() {
        let (state, runtime) = (layout.node_state(&node), layout.node_runtime(&node));
        all.extend([(state.clone(), SEARCHABLE), (runtime.clone(), SEARCHABLE)]);
        // containerd's database holds every container's environment, and its content store the
        // private images.
        all.extend(["containerd", "cni", "proxy"].map(|name| (state.join(name), PRIVATE)));
        all.push((runtime.join("runc"), PRIVATE));
    }
    all
}

/// Removes permissions, and never adds any. A group other than root's was chosen by an
/// administrator and keeps what it has.
fn limit(path: &Path, most: u32) -> Result<()> {
    let Some(found) = path
        .symlink_metadata()
        .ok()
        .filter(|found| !found.is_symlink())
    else {
        return Ok(());
    };
    let group = if found.gid() == 0 { 0 } else { 0o070 };
    let mode = found.mode() & (0o7000 | most | group);
    if mode == found.mode() & 0o7777 {
        return Ok(());
    }
    match std::fs::set_permissions(path, Permissions::from_mode(mode)) {
        // A file that is mounted read-only is the administrator's, and a temporary one may have
        // gone.
        Err(error)
            if matches!(
                error.kind(),
                std::io::ErrorKind::ReadOnlyFilesystem | std::io::ErrorKind::NotFound
            ) =>
        {
            Ok(())
        }
        changed => changed.map_err(|error| Error::file("restrict access to", path, error)),
    }
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::Network;

    use super::*;

    #[test]
    fn what_an_earlier_release_left_open_is_closed_and_links_are_not_followed() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        let table = [
            ("var/lib/keelson/store/member-1", 0o700),
            ("var/lib/keelson/store.before-1", 0o700),
            ("var/lib/keelson/traces", 0o700),
            ("var/lib/keelson/nodes/node-1/containerd", 0o700),
            ("var/lib/keelson/nodes/node-1", 0o711),
            ("var/lib/keelson/nodes", 0o711),
            ("var/log/keelson", 0o700),
            ("var/log", 0o755),
            ("etc/keelson/users", 0o700),
            ("shared", 0o755),
        ];
        table
            .iter()
            .try_for_each(|(path, _)| files::directory(&root.path().join(path), 0o755))?;
        std::os::unix::fs::symlink(root.path().join("shared"), layout.images()).expect("a link");
        restrict(
            &layout,
            &Cluster::new(0, Network::Host, 1, 1, PathBuf::new()),
        )?;
        for (path, mode) in table
            .into_iter()
            .chain([("run", 0o755), ("run/keelson", 0o711)])
        {
            assert_eq!(
                root.path().join(path).metadata().expect("there").mode() & 0o777,
                mode,
                "{path}"
            );
        }
        Ok(())
    }
}
