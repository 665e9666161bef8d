//! What a machine does when it has been removed from its cluster: it erases the keys and Secrets
//! that it kept for its pods.

use std::fs::File;

use keelson_machine::cluster::{Cluster, Layout, Mark};
use keelson_machine::processes::supervisor::STORED_SETTINGS;
use keelson_machine::{files, host};
use keelson_supervisor::runtime;
use keelson_terminal::Result;
use nix::fcntl::Flock;

/// If the supervisor has run `down` because of a removal, waits for any `up` or `join`, and keeps
/// the next one out.
pub fn lock_out_joins(layout: &Layout) -> Result<Option<Flock<File>>> {
    let is_for_removal =
        std::env::var_os(STORED_SETTINGS).is_some() && Mark::Removed.is_set(layout);
    is_for_removal
        .then(|| files::lock(&layout.configuration()))
        .transpose()
}

/// Does nothing unless the machine has been removed. Its processes must have stopped. Volumes and
/// loaded images stay for another join.
pub async fn erase_keys(layout: &Layout, cluster: &Cluster) -> Result<()> {
    if !Mark::Removed.is_set(layout) {
        return Ok(());
    }
    // The kernel has the tunnel's key for as long as the device exists.
    erase_files(layout, cluster).and(host::wireguard::remove(layout, cluster).await)
}

fn erase_files(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let mut all = Vec::from_iter(
        cluster
            .node_names()
            .iter()
            .map(|node| layout.offline_cache(node)),
    );
    // Shared settings may have a registry's credentials. A server keeps them with its store, from
    // which it may be recovered.
    if !cluster.has_store() {
        all.extend([layout.shared_settings(), layout.last_good()]);
    }
    // One that fails must not save the others.
    let mut outcomes = Vec::from_iter(all.iter().map(|path| files::remove(path)));
    if !cluster.has_store() {
        outcomes.extend(
            cluster
                .node_names()
                .iter()
                .map(|node| runtime::erase_database(layout, node)),
        );
    }
    outcomes.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::{Joined, Network};

    use super::*;

    #[tokio::test]
    async fn only_a_removed_machine_loses_its_cache_and_none_its_volumes() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let (layout, mut cluster) = (
            Layout::new(root.path()),
            Cluster::new(1, Network::Host, 1, 0, root.path().join("bin")),
        );
        cluster.joined = Some(Joined {
            node: "node-1".to_owned(),
            api: String::new(),
            members: None,
        });
        let (key, volume) = (
            layout.offline_cache("node-1").join("tunnel/view.json"),
            layout.node_state("node-1").join("agent/volumes/a"),
        );
        let database = layout
            .node_state("node-1")
            .join("containerd/io.containerd.metadata.v1.bolt/meta.db");
        [&key, &volume, &database]
            .into_iter()
            .try_for_each(|file| files::write(file, b"", 0o600))?;
        erase_keys(&layout, &cluster).await?;
        assert!(key.exists() && database.exists());
        Mark::Removed.set(&layout)?;
        erase_keys(&layout, &cluster).await?;
        assert!(!key.exists() && !database.exists() && volume.exists());
        Ok(())
    }
}
