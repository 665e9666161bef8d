//! The typed findings of this machine, which `keelson why` reads from `keelson status -o json`.

use k8s_openapi::api::core::v1::Node;
use keelson_client::nodes::is_ready;
use keelson_fleet::defaults;
use keelson_fleet::protocol::Pending;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_questions::findings::Finding;

use crate::wireguard::Reports;

/// Returns the tunnels of this machine that do not get to a node. One that is not Ready, or has no
/// key, is a problem of its own.
pub fn of_tunnels(cluster: &Cluster, reports: &Reports, node: &Node) -> Vec<Finding> {
    let has_key = node
        .metadata
        .annotations
        .iter()
        .any(|all| all.contains_key(keelson_mesh::ANNOTATION));
    if cluster.is_trial || !cluster.networking.is_encrypted() || !has_key || !is_ready(node) {
        return Vec::new();
    }
    let peer = node.metadata.name.as_deref().unwrap_or_default();
    let paths = reports
        .iter()
        .filter_map(|(own, report)| Some((own, report.peers.get(peer)?)));
    paths
        .filter_map(|(own, path)| {
            Finding::of_tunnel(own, peer, path.via.is_some(), path.has_handshake)
        })
        .collect()
}

/// Returns what a new cluster has and this one still lacks. Other checks report a keyring that
/// cannot be read.
pub fn of_defaults(layout: &Layout, cluster: &Cluster, nodes: &[Node]) -> Vec<Finding> {
    let describe = |default: Pending| {
        let (message, next) = default.describe(&defaults::obstacle(layout, default));
        Finding::Machine { message, next }
    };
    defaults::pending(layout, cluster, nodes)
        .unwrap_or_default()
        .into_iter()
        .map(describe)
        .collect()
}

/// Wraps a problem whose message has its remedy.
pub fn of_machine(message: &str) -> Finding {
    Finding::Machine {
        message: message.to_owned(),
        next: String::new(),
    }
}
