//! What the scheduled backups have to know of the cluster's servers.

use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use keelson_machine::api;
use keelson_machine::cluster::Layout;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns true only if the API says that the server's Node is gone.
pub async fn has_left(layout: &Layout, server: &str) -> bool {
    let Ok(client) = api::client(layout) else {
        return false;
    };
    matches!(
        tokio::time::timeout(TIMEOUT, client.all::<Node>().find(server)).await,
        Ok(Ok(None))
    )
}
