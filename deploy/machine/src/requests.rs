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
