//! Adds [`surviving`](super::surviving) revocations to a store that runs, and keeps this server's
//! copy of the list current.

use std::time::Duration;

use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::store::{Access, key};
use keelson_objects::meta;
use keelson_process::identity::revocation::Entry;
use keelson_process::next_poll;
use keelson_terminal::{Error, Result};
use serde_json::Value;
use tokio::time::sleep;

use super::revocation_files::RevocationFile;
use super::revoked;
use super::surviving::{merge, own_cluster_id};

const NODE_PREFIX: &str = "system:node:";
const RETRY: Duration = Duration::from_millis(500);
const COPY_PERIOD: Duration = Duration::from_secs(30);
/// API servers poll the list every second. Until then, a revoked node can replace a WireGuard key
/// that has been removed.
const PROPAGATION: Duration = Duration::from_secs(5);
/// A Node changes with each status report, which can make a compare-and-swap fail.
const ATTEMPTS: usize = 5;

/// Adds revocations to a store, and returns the names that it lacked.
///
/// A restored Node has the WireGuard key that it had before its revocation, so the keys of all
/// revoked nodes are removed too. A node that has joined again since its revocation publishes a new
/// one.
pub async fn hand_over(access: &Access, entries: &[Entry]) -> Result<Vec<String>> {
    let added = merge(&mut revoked::read_from(access).await?.0, entries);
    if !added.is_empty() {
        let add = |list: &mut Vec<Entry>| {
            merge(list, entries);
            Ok(())
        };
        revoked::change_in(access, add).await?;
    }
    if added.iter().any(|name| name.starts_with(NODE_PREFIX)) {
        sleep(PROPAGATION).await;
    }
    for node in entries
        .iter()
        .filter_map(|entry| entry.name.strip_prefix(NODE_PREFIX))
    {
        remove_wireguard_key(access, node).await?;
    }
    Ok(added)
}

/// Edits the Node in the store, because peers would get the key from any API server that could be
/// asked to remove it.
async fn remove_wireguard_key(access: &Access, name: &str) -> Result<()> {
    let (store_key, what) = (
        format!("/registry/minions/{name}"),
        format!("remove the WireGuard key of {name}"),
    );
    for _ in 0..ATTEMPTS {
        let Some((stored, revision)) = key::get_from(access, &store_key, &what, false).await?
        else {
            return Ok(());
        };
        let Ok(mut node) = serde_json::from_slice::<Value>(&stored) else {
            tracing::warn!(
                node = name,
                "the Node is stored encrypted: repeat `keelson certs revoke --node`"
            );
            return Ok(());
        };
        if meta::annotation(&node, keelson_mesh::ANNOTATION).is_none() {
            return Ok(());
        }
        meta::remove_annotation(&mut node, keelson_mesh::ANNOTATION);
        if key::swap_in(
            access,
            &store_key,
            &what,
            node.to_string().into_bytes(),
            revision,
        )
        .await?
        .is_some()
        {
            return Ok(());
        }
    }
    Err(Error::tried(what, "its Node keeps changing"))
}

/// Hands this machine's pending revocations over, and returns when its store has them.
pub async fn deliver_pending(layout: &Layout) {
    let deliver = async || {
        let entries = RevocationFile::Pending.load(layout, &own_cluster_id(layout)?);
        let added = hand_over(&Access::own(layout)?, &entries).await?;
        tracing::info!(?added, "the store has the revocations that it lacked");
        RevocationFile::Pending.remove(layout)
    };
    let mut last_error = String::new();
    while let Err(error) = deliver().await {
        if error.to_string() != last_error {
            tracing::warn!(%error, "cannot add the pending revocations to the store yet");
            last_error = error.to_string();
        }
        sleep(RETRY).await;
    }
}

/// Follows the list, which other servers change too. Never returns.
pub async fn keep_copy(layout: &Layout, cluster: &Cluster) {
    let mut copied_revision = 0;
    while cluster.is_server() {
        match revoked::read(layout).await {
            Ok((entries, revision)) if revision != copied_revision => {
                revoked::keep_copy(layout, &entries);
                copied_revision = revision;
            }
            Ok(_) => {}
            Err(error) => tracing::debug!(%error, "the copy of the revocations stays as it is"),
        }
        next_poll(COPY_PERIOD).await;
    }
    std::future::pending().await
}
