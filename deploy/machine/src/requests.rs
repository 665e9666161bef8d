//! Requests that outlast the restart of an API server.

use std::net::SocketAddr;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::{Client, ListOptions};
use keelson_remote::Remote;
use keelson_terminal::{Result, in_time, retry};
use keelson_volumes::storage::directories::NODE;
use tokio::net::TcpStream;

use crate::cluster::Layout;

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL: Duration = Duration::from_millis(500);
const REACH: Duration = Duration::from_secs(3);

/// Repeats a request until it succeeds, for up to [`TIMEOUT`].
pub async fn retried<T>(
    what: &str,
    request: impl AsyncFn() -> Result<T, keelson_client::Error>,
) -> Result<T> {
    retry(TIMEOUT, POLL, async || {
        in_time(what, TIMEOUT, request()).await
    })
    .await
}

/// Awaits the deletion of an object that was read earlier. Another client may have deleted it
/// since, or replaced it so that the precondition on its UID fails. Neither is an error.
pub async fn unless_gone(
    deletion: impl Future<Output = Result<(), keelson_client::Error>>,
) -> Result<(), keelson_client::Error> {
    match deletion.await {
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        outcome => outcome,
    }
}

/// Returns true if something accepts connections at the address of a node's agent.
pub async fn is_open(address: Option<SocketAddr>) -> bool {
    let Some(address) = address else { return false };
    matches!(
        tokio::time::timeout(REACH, TcpStream::connect(address)).await,
        Ok(Ok(_))
    )
}

/// Connects to the REST API, through which a node's pages are read.
pub async fn as_admin(layout: &Layout) -> Result<Remote> {
    Remote::connect(&keelson_remote::Options {
        kubeconfig: Some(layout.kubeconfig("admin")),
        ..Default::default()
    })
    .await
}

/// Returns the local volumes of a node.
pub async fn volumes_on(client: &Client, node: &str) -> Result<Vec<PersistentVolume>> {
    let (volumes, own) = (
        client.all::<PersistentVolume>(),
        ListOptions::labels(format!("{NODE}={node}")),
    );
    Ok(
        retried("list the volumes", async || volumes.list(&own).await)
            .await?
            .items,
    )
}

#[cfg(test)]
mod tests {
    use keelson_objects::status::{GroupResource, StatusError};

    use super::*;

    #[tokio::test]
    async fn a_deletion_succeeds_if_the_object_is_gone_or_replaced() {
        let pods = GroupResource::new("", "pods");
        for (error, succeeds) in [
            (StatusError::not_found(&pods, "db-0"), true),
            (StatusError::conflict(&pods, "db-0", "another UID"), true),
            (StatusError::forbidden(&pods, "db-0", "a webhook"), false),
        ] {
            let outcome = unless_gone(async { Err(error.into()) }).await;
            assert_eq!(outcome.is_ok(), succeeds, "{outcome:?}");
        }
    }
}
