//! Gives back the paths that a node's agent has taken for add-ons, such as `/var/lib/kubelet`. They
//! are shared with other programs, so only what is the same file as one in the node's runtime
//! directory goes, and nothing is deleted through a mount.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use keelson_terminal::Result;

use super::mounts;
use crate::cluster::{Layout, namespace_file};
use crate::files;

/// The name of the link that the agent makes to its own directory, the path, and what leads to that
/// directory from there.
const DIRECTORIES: [(&str, &str, &str); 2] = [
    ("kubelet", "var/lib/kubelet", ".keelson"),
    ("cni", "etc/cni/net.d", "."),
];
const SOCKETS: [&str; 2] = ["run/containerd/containerd.sock", "run/keelson/cri/cri.sock"];

/// No agent may run.
pub fn release(layout: &Layout) -> Result<()> {
    let root = layout.root();
    for node in files::entries(&layout.runtime()) {
        for (name, path, owner) in DIRECTORIES {
            let (record, path) = (node.join("bound").join(name), root.join(path));
            let is_ours = || is_same(&record, &path.join(owner));
            if is_ours() && mounts::real(&record) != mounts::real(&path) {
                // Only while it is ours: it may cover a mount of somebody else.
                mounts::unmount(|table| table.within(&path).filter(|_| is_ours()).collect())?;
                files::remove_if_empty(&path, root);
            }
            if record.is_symlink() {
                files::remove(&record)?;
            }
        }
        for socket in SOCKETS.map(|path| root.join(path)) {
            if is_same(&socket, &node.join("cri.sock")) {
                files::remove_with_parents(&socket, root)?;
            }
        }
        for name in files::names(&node.join("netns")) {
            super::network::remove_namespace(&namespace_file(&format!("cni-{name}")))?;
        }
    }
    Ok(())
}

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|found| identity(other) == Some(found))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::in_a_namespace;

    const NODE: &str = "mkdir -p agent/pods/disk net.d run/keelson/n/bound run/containerd var/lib/kubelet etc/cni/net.d
        ln -s $PWD/agent run/keelson/n/bound/kubelet; ln -s $PWD/net.d run/keelson/n/bound/cni; touch run/keelson/n/cri.sock";

    #[test]
    fn the_paths_go_and_the_volumes_below_them_stay() {
        in_a_namespace(|layout, shell| {
            shell(NODE);
            shell(
                "mount -t tmpfs none agent/pods/disk; touch agent/pods/disk/data net.d/own
                k=var/lib/kubelet; mount -t tmpfs none $k; ln -s $PWD/agent $k/.keelson; mkdir $k/pods
                mount --rbind agent/pods $k/pods; mount --rbind net.d etc/cni/net.d
                ln run/keelson/n/cri.sock run/containerd/containerd.sock",
            );
            release(layout).expect("released");
            shell("[ -f agent/pods/disk/data -a -f net.d/own ]");
            shell("[ ! -e var/lib/kubelet -a ! -e etc/cni -a ! -e run/containerd ]");
        });
    }

    #[test]
    fn what_others_have_there_stays() {
        in_a_namespace(|layout, shell| {
            shell(NODE);
            shell(
                "mount -t tmpfs none var/lib/kubelet; touch var/lib/kubelet/pods run/containerd/containerd.sock",
            );
            release(layout).expect("released");
            shell(
                "[ -f var/lib/kubelet/pods -a -f run/containerd/containerd.sock -a -d etc/cni/net.d ]",
            );
        });
    }
}
