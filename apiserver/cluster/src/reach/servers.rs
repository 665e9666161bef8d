//! Where the API servers of this cluster listen, as they have published it.

use std::net::SocketAddr;

use crate::Cluster;

/// On the EndpointSlice of the `kubernetes` Service: every server with its port. `keelson` tells
/// the machines' components of them.
pub const SERVERS: &str = keelson_objects::keys::SERVERS;

pub fn published(cluster: &Cluster) -> Vec<SocketAddr> {
    let slice = cluster.cached(
        "discovery.k8s.io",
        "endpointslices",
        "default",
        "kubernetes",
    );
    let slice = slice
        .and_then(|slice| slice.value().ok())
        .unwrap_or_default();
    let listed = slice["metadata"]["annotations"][SERVERS]
        .as_str()
        .unwrap_or_default();
    listed
        .split(',')
        .filter_map(|server| server.parse().ok())
        .collect()
}
