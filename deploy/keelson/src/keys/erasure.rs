//! The last step of a change of the encryption key: no server's local backups may keep what has
//! been erased from the store.

use std::time::{Duration, Instant};

use keelson_backup::{local, report, workspace};
use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::Result;

/// The other servers take theirs by themselves, as soon as they have the keys.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);

/// `key` is how the values of the only key begin. Returns a line for each copy that remains.
pub async fn erase_other_keys(layout: &Layout, key: &str) -> Result<Vec<String>> {
    workspace::sweep(layout);
    let mut remaining = Vec::new();
    if let Err(error) = local::update(layout, false).await {
        remaining.push(format!("no new local backup could be taken here: {error}"));
    }
    let own = local::list(layout)
        .inspect_err(|error| remaining.push(format!("maybe local backups here: {error}")));
    let others = own
        .into_iter()
        .flatten()
        .filter(|backup| backup.encryption_keys().iter().any(|its| its != key));
    remaining.extend(others.map(|backup| backup.file.display().to_string()));
    let (own, started) = (Cluster::demand(layout)?.node_names(), Instant::now());
    loop {
        let mut behind = report::servers_with_other_keys(layout, key).await?;
        behind.retain(|node| !own.contains(node));
        if behind.is_empty() || started.elapsed() > TIMEOUT {
            let line = |node| {
                format!(
                    "the local backups of {node}, until it has taken a new one; see `keelson status` there"
                )
            };
            remaining.extend(behind.iter().map(line));
            return Ok(remaining);
        }
        tokio::time::sleep(POLL).await;
    }
}
