//! The volumes on this machine's disk, as a purge has to name them.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::ListOptions;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::{api, files};
use keelson_terminal::{Result, output, prompt, say};
use keelson_volumes::copier::{RETIRED, SNAPSHOTS, STANDBYS};
use keelson_volumes::storage::directories::NODE;

use crate::installation::sized;

/// The cluster may be down, and the claims' names are only a help.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Names the volumes that a purge deletes, and fails without consent. `unmounted` are the mounts
/// that it leaves whole.
pub async fn confirm_purge(
    layout: &Layout,
    cluster: &Cluster,
    unmounted: &[PathBuf],
    is_confirmed: bool,
) -> Result<()> {
    let doomed = doomed(layout, cluster, unmounted);
    if doomed.is_empty() {
        return Ok(());
    }
    let claims = tokio::time::timeout(TIMEOUT, claims(layout, cluster))
        .await
        .ok()
        .flatten()
        .unwrap_or_default();
    let line = |path: &PathBuf| match claims
        .get(&*path.file_name().unwrap_or_default().to_string_lossy())
    {
        Some(claim) => format!("    {}  (PersistentVolumeClaim {claim})", path.display()),
        None => format!("    {}", path.display()),
    };
    let mut lines = vec![format!(
        "The purge deletes the data of {} volume(s):",
        doomed.len()
    )];
    lines.extend(doomed.iter().map(line));
    // The question goes to standard error, because standard output may be redirected.
    lines.iter().for_each(|line| {
        if is_confirmed {
            say!("{line}")
        } else {
            output::warn(line)
        }
    });
    prompt::require_consent(is_confirmed, "Delete them?")
}

fn doomed(layout: &Layout, cluster: &Cluster, unmounted: &[PathBuf]) -> Vec<PathBuf> {
    let folders = cluster
        .node_names()
        .into_iter()
        .map(|node| layout.node_state(&node).join("agent/volumes"));
    let is_deleted = |volume: &PathBuf| {
        // A purge follows no link.
        let is_linked = volume
            .ancestors()
            .take_while(|path| path.starts_with(layout.state()))
            .any(|path| path.is_symlink());
        let is_on_a_mount = volume
            .canonicalize()
            .is_ok_and(|real| unmounted.iter().any(|mount| real.starts_with(mount)));
        volume.is_dir() && !is_linked && !is_on_a_mount
    };
    let is_hidden = |volume: &PathBuf| {
        volume
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
    };
    let mut doomed = Vec::from_iter(
        folders
            .flat_map(|folder| files::entries(&folder))
            .filter(is_deleted),
    );
    // A sized volume is a mount itself, but its image goes with the directory around it.
    let sized = cluster
        .node_names()
        .into_iter()
        .map(|node| sized::Directory::of(layout, &node));
    doomed.extend(
        sized
            .filter(|directory| is_deleted(&directory.0))
            .flat_map(|directory| directory.mount_points()),
    );
    doomed.retain(|volume| !is_hidden(volume));
    // A retired copy, a snapshot or a standby may have data that no volume has.
    for directory in cluster
        .node_names()
        .iter()
        .map(|node| sized::Directory::of(layout, node))
    {
        let mut areas =
            Vec::from_iter(Some(directory.0.with_file_name(RETIRED)).filter(is_deleted));
        // The pool is a mount itself.
        if is_deleted(&directory.0) {
            areas.extend([RETIRED, SNAPSHOTS, STANDBYS].map(|area| directory.images().join(area)));
        }
        doomed.extend(
            areas
                .iter()
                .flat_map(|area| files::entries(area))
                .filter(|copy| !is_hidden(copy)),
        );
    }
    doomed
}

/// `NAMESPACE/NAME` by the name of the volume.
async fn claims(layout: &Layout, cluster: &Cluster) -> Option<HashMap<String, String>> {
    let (client, mut claims) = (api::client(layout).ok()?, HashMap::new());
    for node in cluster.node_names() {
        let own = ListOptions::labels(format!("{NODE}={node}"));
        for volume in client
            .all::<PersistentVolume>()
            .list(&own)
            .await
            .ok()?
            .items
        {
            if let Some(claim) = volume.spec.and_then(|spec| spec.claim_ref) {
                claims.insert(
                    volume.metadata.name?,
                    format!("{}/{}", claim.namespace?, claim.name?),
                );
            }
        }
    }
    Some(claims)
}
